"""A repository of its own with what a build of this source tree needs."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def run(*command: object, cwd: Path) -> str:
    """What a command printed; the test fails with its error when it does."""
    words = [str(word) for word in command]
    done = subprocess.run(words, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def make_checkout(folder: Path) -> Path:
    """The folder, now a repository whose only commit is the release."""
    for name in ("heroctl_core", "heroctl_cli", "examples"):
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    for path in ROOT.iterdir():
        if path.is_file() and path.name != ".git":
            shutil.copy(path, folder)
    run("git", "init", "--quiet", cwd=folder)
    commit(folder, "Release")
    return folder


def commit(folder: Path, subject: str) -> str:
    """The short name of a new commit with everything that is in the folder."""
    who = ("-c", "user.name=test", "-c", "user.email=test@localhost")
    run("git", "add", "--all", cwd=folder)
    run("git", *who, "commit", "--quiet", "--allow-empty", "--message", subject, cwd=folder)
    return run("git", "rev-parse", "--short=7", "HEAD", cwd=folder)


def install_pure(source: Path, target: Path) -> None:
    """Build the pure-Python wheel of a source tree and install it into `target`.

    Compiling would take a minute; test_property_compiled.py shows that both builds behave alike.
    """
    uv = Path(sys.executable).with_name("uv")
    options = ("--quiet", "--no-deps", "--python", sys.executable, "--target", target)
    run("env", "HEROCTL_PURE=1", uv, "pip", "install", *options, source, cwd=source)
