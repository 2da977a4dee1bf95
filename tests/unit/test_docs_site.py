"""What `scripts/site` puts on a website, and what it leaves alone."""

from __future__ import annotations

import runpy
import subprocess
import sys
from pathlib import Path

SCRIPT = Path(__file__).parents[2] / "scripts/lib/site.py"


def test_a_key_beside_the_examples_is_no_page(tmp_path: Path) -> None:
    """docs/how-to/install.md has it made there; only what is committed is public."""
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
    assert runpy.run_path(str(SCRIPT))["sources"](tmp_path) == names[:-1]


def test_a_folder_that_is_there_stays(tmp_path: Path) -> None:
    """Other people's sites have a search.json, too."""
    mine = tmp_path / "search.json"
    mine.touch()
    done = subprocess.run([sys.executable, SCRIPT, tmp_path], capture_output=True, text=True)
    assert (done.returncode, mine.exists()) == (2, True)
    assert "is there already" in done.stderr
