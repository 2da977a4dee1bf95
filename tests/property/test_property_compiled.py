"""A wheel with machine code: it must say of each command what the sources say, or nodes that were
installed on different machines would part."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from command_strategies import BODIES, NOW_MS, commands, junk, packable
from compiled_machine import told
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from heroctl_core.base.codec import pack, unpack
from heroctl_core.state.envelope import VERSION
from heroctl_core.state.outcome import Stamp
from tests.harness.checkouts import ROOT, run

Log = list[tuple[bytes, int, int]]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with what a build on this machine installs."""
    folder = tmp_path_factory.mktemp("wheel")
    fresh = ("--refresh-package", "heroctl")  # or uv takes what it built of older sources
    uv = Path(sys.executable).with_name("uv")
    run(uv, "pip", "install", "--quiet", "--no-deps", "--target", folder, *fresh, ROOT, cwd=folder)
    header = Path(sysconfig.get_path("include"), "Python.h")
    if shutil.which("cc") is None or not header.is_file():
        pytest.skip("no C compiler here, or no header of Python: the wheel is plain Python")
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        pytest.skip("machine code would bring the global lock back: the wheel is plain Python")
    assert any(folder.rglob("*.so")), "compiling failed: uv build --wheel -v says why"
    return folder


@pytest.fixture(scope="module")
def compiled(wheel: Path) -> Iterator[Callable[[Log], list[str]]]:
    """`told` by the machine code."""
    asked = [sys.executable, "-P", str(Path(__file__).with_name("compiled_machine.py"))]
    with subprocess.Popen(
        asked, env={"PYTHONPATH": str(wheel)}, text=True, stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as other:  # fmt: skip
        assert other.stdin is not None and other.stdout is not None
        assert other.stdout.readline().strip().endswith(".so")

        def ask(log: Log) -> list[str]:
            assert other.stdin is not None and other.stdout is not None
            other.stdin.write(pack([list(entry) for entry in log]).hex() + "\n")
            other.stdin.flush()
            answers: list[str] = unpack(bytes.fromhex(other.stdout.readline()))
            return answers

        yield ask
        other.stdin.close()


@st.composite
def spoiled(draw: st.DrawFn) -> tuple[bytes, Stamp]:
    """A command with a field of any kind in the place of a right one, or none of ours at all."""
    kind = draw(st.sampled_from(sorted(BODIES)))
    body: list[Any] = list(draw(BODIES[kind]))
    body[draw(st.integers(0, len(body) - 1))] = draw(junk)
    head = [kind, draw(st.integers(0, VERSION + 1)), draw(st.binary(min_size=16, max_size=16))]
    parts = [*head, NOW_MS, "operator", "test", body]
    if draw(st.integers(0, 9)) == 0:
        parts[draw(st.integers(0, 6))] = draw(junk)
    data = pack(parts) if packable(parts) else draw(st.binary(max_size=60))
    return data, Stamp(1, NOW_MS)


@settings(max_examples=100, suppress_health_check=list(HealthCheck))
@given(history=st.lists(commands() | spoiled(), max_size=30))
def test_it_says_what_the_sources_say(
    history: list[tuple[bytes, Stamp]], compiled: Callable[[Log], list[str]]
) -> None:
    """Every outcome, exception, row, event and byte of a dump."""
    log = [(command, stamp.index, stamp.time_ms) for command, stamp in history]
    assert compiled(log) == told(log)


def test_it_passes_the_tests_of_the_state(wheel: Path) -> None:
    """Those of each module and the properties, with fewer examples."""
    tests = ["tests/unit/state", "tests/property/test_state_properties.py"]
    tests.append("tests/property/test_property_validation.py")
    options = ["--quiet", "-p", "no:cacheprovider", "--hypothesis-profile", "few"]
    done = subprocess.run(
        [sys.executable, "-P", "-m", "pytest", *options, *tests],
        env={**os.environ, "PYTHONPATH": f"{wheel}:{ROOT}"},
        cwd=ROOT, capture_output=True, text=True,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout
