"""Build the compiled wheel for a test. hatch_build.py caches the compiled modules."""

from __future__ import annotations

import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from .checkouts import run
from .paths import ROOT


def unpack_compiled_wheel(directory: Path, *variables: str) -> Path:
    """Build the wheel, unpack it into `directory` and return that, or skip the test.

    `variables` are added to the build's environment, each as NAME=VALUE.
    """
    header = Path(sysconfig.get_path("include"), "Python.h")
    if shutil.which("cc") is None or not header.is_file():
        pytest.skip("no C compiler here, or no header of Python: the wheel is plain Python")
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        pytest.skip("machine code would bring the global lock back: the wheel is plain Python")
    uv = Path(sys.executable).with_name("uv")
    options = ("--quiet", "--wheel", "--python", sys.executable, "--out-dir", directory)
    run("env", *variables, uv, "build", *options, cwd=ROOT)
    (built,) = directory.glob("*.whl")
    shutil.unpack_archive(built, directory, "zip")
    assert any(directory.rglob("*.so")), "compiling failed: uv build --wheel -v says why"
    return directory
