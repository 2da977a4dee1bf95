"""Install the wheel of a source tree, unless it is already installed.

uv rebuilds a directory on every install, so a hash of the sources is kept beside the result, in
the directory `wheels` of the virtual environment.
`python -m benchmarks.helpers.wheels` installs this checkout and prints the directory to import.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import sys
from pathlib import Path
from typing import Final

from tests.harness.checkouts import ROOT, run

WHEELS: Final = Path(sys.prefix, "wheels")
_SOURCES: Final = ("pyproject.toml", "hatch_build.py", "heroctl_core/**/*", "heroctl_cli/**/*")
_BUILD_VARIABLES: Final = ("HEROCTL_PURE", "CC", "CFLAGS", "CPPFLAGS", "LDFLAGS")


def ensure_installed(source: Path, target: Path, *, is_pure: bool = False) -> Path:
    """Make `target` hold the wheel of `source` with its bytecode, and return `target`."""
    stamp = target / "stamp"
    digest = _hash_inputs(source, is_pure=is_pure)
    target.parent.mkdir(exist_ok=True)
    with Path(f"{target}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != digest:
            stamp.unlink(missing_ok=True)
            _install(source, target, is_pure=is_pure)
            stamp.write_text(digest)
    if not is_pure and not any(target.glob("*.so")):
        print(f"==> {target} is not compiled; delete it to build again", file=sys.stderr)
    return target


def ensure_checkout_installed() -> Path:
    """Return a directory with the wheel of this checkout."""
    return ensure_installed(ROOT, WHEELS / "checkout")


def build_environment(installed: Path) -> dict[str, str]:
    """Return the variables with which Python imports an installed wheel and these benchmarks."""
    path = os.pathsep.join([str(installed), str(ROOT)])
    return {**os.environ, "PYTHONPATH": path, "PYTHONSAFEPATH": "1"}


def _hash_inputs(source: Path, *, is_pure: bool) -> str:
    settings = [sys.version, is_pure, *map(os.environ.get, _BUILD_VARIABLES)]
    digest = hashlib.sha256(repr(settings).encode())
    for pattern in _SOURCES:
        for path in sorted(source.glob(pattern)):
            if path.is_file() and path.parent.name != "__pycache__":
                digest.update(bytes(path.relative_to(source)))
                digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def _install(source: Path, target: Path, *, is_pure: bool) -> None:
    print(f"==> building the wheel ({target.name}); compiling can take a minute", file=sys.stderr)
    if target.exists():
        shutil.rmtree(target)
    variables = ["HEROCTL_PURE=1"] if is_pure else []
    command = (Path(sys.executable).with_name("uv"), "pip", "install", "--python", sys.executable)
    options = ("--quiet", "--no-deps", "--compile-bytecode", "--reinstall-package", "heroctl")
    run("env", *variables, *command, *options, "--target", target, source, cwd=source)


if __name__ == "__main__":
    print(ensure_checkout_installed())
