"""Pinned modules are imported as they were, whatever happens to their files."""

from __future__ import annotations

import importlib
import py_compile
import resource
import sys
from pathlib import Path

import pytest

from heroctl_core.base import pinned_code


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    root = tmp_path / "pinned_example"
    (root / "inner").mkdir(parents=True)
    for name in ("__init__", "inner/__init__", "inner/late"):
        (root / f"{name}.py").write_text("RELEASE = 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    monkeypatch.setattr(pinned_code, "__file__", str(root / "inner/pinned_code.py"))
    importlib.import_module(root.name)
    pinned_code.pin_code.__wrapped__()
    yield root
    for name in [name for name in sys.modules if name.startswith(root.name)]:
        del sys.modules[name]


@pytest.mark.parametrize("new_text", ["RELEASE = 1\n", "RELEASE = 22\n", "RELEASE = (", None])
def test_module_is_imported_as_it_was_when_pinned(package: Path, new_text: str | None) -> None:
    path = package / "inner/late.py"
    path.unlink()
    if new_text is not None:
        path.write_text(new_text)
    module = importlib.import_module("pinned_example.inner.late")
    assert (module.RELEASE, module.__file__) == (1, str(path))


@pytest.mark.parametrize("damage", [b"", b"\x01" * 8, b"0", b"N"])
def test_module_is_imported_despite_damaged_bytecode(package: Path, damage: bytes) -> None:
    bytecode = Path(py_compile.compile(str(package / "inner/late.py"), doraise=True))
    header = bytecode.read_bytes()[:16]
    bytecode.write_bytes(header + damage)
    assert importlib.import_module("pinned_example.inner.late").RELEASE == 1


def test_module_is_imported_without_a_free_file_descriptor(package: Path) -> None:
    file_limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, file_limits[1]))
    try:
        module = importlib.import_module("pinned_example.inner.late")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, file_limits)
    assert module.RELEASE == 1


def test_compiled_module_is_not_replaced_by_its_source(package: Path) -> None:
    (package / "inner/late.cpython-311-x86_64-linux-gnu.so").touch()
    names = sorted(name for name, _ in pinned_code._list_source_modules(str(package), package.name))
    assert names == ["pinned_example", "pinned_example.inner"]
