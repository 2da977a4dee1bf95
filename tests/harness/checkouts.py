"""Create a separate Git repository with the files needed to build this source tree."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests.harness.paths import ROOT


def run(*command: object, cwd: Path) -> str:
    """Run a command and return its output. Fail the test if the command fails."""
    arguments = [str(word) for word in command]
    process = subprocess.run(arguments, cwd=cwd, capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stderr
    return process.stdout.strip()


def make_checkout(directory: Path) -> Path:
    """Turn a directory into a repository whose only commit is the release."""
    for name in ("heroctl_core", "heroctl_cli", "examples"):
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__"))
    for path in ROOT.iterdir():
        if path.is_file() and path.name != ".git":
            shutil.copy(path, directory)
    run("git", "init", "--quiet", cwd=directory)
    commit(directory, "Release")
    return directory


def commit(directory: Path, subject: str) -> str:
    """Commit everything in the directory and return the abbreviated commit hash."""
    identity = ("-c", "user.name=test", "-c", "user.email=test@localhost")
    run("git", "add", "--all", cwd=directory)
    run("git", *identity, "commit", "--quiet", "--allow-empty", "--message", subject, cwd=directory)
    return run("git", "rev-parse", "--short=7", "HEAD", cwd=directory)


def install_pure(source: Path, target: Path) -> None:
    """Build the pure-Python wheel of a source tree and install it into `target`.

    Compiling would take a minute; tests/property/test_compiled.py shows that both builds agree.
    """
    uv = Path(sys.executable).with_name("uv")
    options = ("--quiet", "--no-deps", "--python", sys.executable, "--target", target)
    run("env", "HEROCTL_PURE=1", uv, "pip", "install", *options, source, cwd=source)
