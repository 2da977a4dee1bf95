"""Check which files `scripts/build-manual` publishes, and that it overwrites nothing."""

from __future__ import annotations

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.paths import ROOT

pytestmark = pytest.mark.process

SCRIPT = ROOT / "scripts/lib/site.py"


def test_untracked_key_is_not_published(tmp_path: Path) -> None:
    """The installation guide creates a key next to the examples."""
    git = ["git", "-C", tmp_path]
    names = [
        "README.md",
        "docs/reference/limits.md",
        "examples/deploy/compose.yaml",
        "tests/notes.md",
    ]
    for name in (*names, "examples/deploy/secrets/backup.key"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    subprocess.run([*git, "init", "--quiet"], check=True)
    subprocess.run([*git, "add", *names], check=True)
    assert runpy.run_path(str(SCRIPT))["list_sources"](tmp_path) == names[:-1]


def test_existing_directory_is_not_overwritten(tmp_path: Path) -> None:
    """A search.json does not prove that the directory is an earlier build of our site."""
    mine = tmp_path / "search.json"
    mine.touch()
    done = subprocess.run([sys.executable, SCRIPT, tmp_path], capture_output=True, text=True)
    assert (done.returncode, mine.exists()) == (2, True)
    assert "already exists" in done.stderr
