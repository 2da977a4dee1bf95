"""Check that the Python snippets and configurations in the documentation work."""

from __future__ import annotations

import inspect
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import fields
from pathlib import Path

import pytest

from heroctl_core import Extension
from heroctl_core.config.load import load
from heroctl_core.config.model import Config
from tests.harness.paths import ROOT

pytestmark = pytest.mark.process

PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")])
# A ```python run block may be followed directly by a ```text block with its output.
SNIPPET = re.compile(
    r"^```python run\n(.*?)^```\n(?:\n```text\n(.*?)^```$)?", re.DOTALL | re.MULTILINE
)

Snippet = tuple[str, str]


def snippets(text: str) -> list[Snippet]:
    """Return the code and expected output, or "", of each runnable block of a page."""
    return SNIPPET.findall(text)


FOUND = {
    f"{page.relative_to(ROOT)}-{number}": snippet
    for page in PAGES
    for number, snippet in enumerate(snippets(page.read_text(encoding="utf-8")), 1)
}


@pytest.mark.parametrize("name", FOUND)
def test_snippet_runs_and_prints_its_documented_output(name: str, tmp_path: Path) -> None:
    code, expected = FOUND[name]
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    if expected:
        assert done.stdout == expected


def configurations() -> dict[str, str]:
    """Return each YAML block that has only keys of server.yaml, by page."""
    found = {}
    for page in PAGES:
        blocks = re.findall(
            r"^```yaml\n(.*?)^```", page.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE
        )
        for number, block in enumerate(blocks, 1):
            if set(re.findall(r"^(\w+):", block, re.MULTILINE)) <= {f.name for f in fields(Config)}:
                found[f"{page.relative_to(ROOT)}-{number}"] = block
    return found


@pytest.mark.parametrize("name", configurations())
def test_documented_configuration_is_accepted(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    block = configurations()[name]
    for variable in re.findall(r"\$\{(\w+)\}", block):
        monkeypatch.setenv(variable, "https://example.org")
    monkeypatch.setenv("PWD", str(tmp_path))
    path = tmp_path / "server.yaml"
    path.write_text(block)
    path.chmod(0o600)
    assert load(path).cluster.name


def test_key_change_example_keeps_the_old_secrets_key(tmp_path: Path) -> None:
    """Nodes restart one by one and refuse peers that use another secrets key."""
    (block,) = (text for text in configurations().values() if "encryption_key_file: [" in text)
    path = tmp_path / "server.yaml"
    path.write_text(block)
    config = load(path)
    _, old = config.backup.encryption_key_file
    assert config.secrets.key_file == old


def test_extension_docstring_example_runs(tmp_path: Path) -> None:
    shown = re.search(r"```python\n(.*?)```", inspect.getdoc(Extension) or "", re.DOTALL)
    assert shown is not None
    done = subprocess.run(
        [sys.executable, "-c", shown[1]], cwd=tmp_path, capture_output=True, text=True, timeout=60
    )
    assert (done.stdout, done.stderr) == ("b'on'\n", "")


def check_output(name: str, directory: Path) -> None:
    code, expected = FOUND[name]
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=directory, capture_output=True, text=True, timeout=60
    )
    assert (done.returncode, done.stdout) == (0, expected), done.stderr


def test_readme_snippets_run_twice_in_one_directory(tmp_path: Path) -> None:
    for name in ["README.md-1", "README.md-2"] * 2:
        check_output(name, tmp_path)


@pytest.mark.parametrize("name", ["README.md-2", "docs/how-to/snapshot-hooks.md-1"])
def test_sqlite_program_gets_its_lost_file_back(name: str, tmp_path: Path) -> None:
    database = tmp_path / "shop.db"
    check_output(name, tmp_path)
    with closing(sqlite3.connect(database)) as db:
        db.execute("create table customers (name text)")
    check_output(name, tmp_path)
    database.unlink()
    check_output(name, tmp_path)
    with closing(sqlite3.connect(database)) as db:
        db.execute("select * from customers")


def test_queue_refuses_an_item_that_would_block_it(tmp_path: Path) -> None:
    ((code, expected),) = [each for each in FOUND.values() if 'TypedExtension("queue"' in each[0]]
    first = '    queue.call(Put("first"))\n'
    assert first in code
    large = '    with suppress(Invalid):\n        queue.call(Put("x" * 65_536))\n'
    imports = "from contextlib import suppress\nfrom heroctl_core import Invalid\n"
    program = imports + code.replace(first, large + first)
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, timeout=60
    )
    assert (done.returncode, done.stdout) == (0, expected), done.stderr


def test_every_marked_block_is_found() -> None:
    marked = sum(page.read_text(encoding="utf-8").count("```python run") for page in PAGES)
    assert marked == len(FOUND) > 3


def test_output_belongs_to_the_block_directly_before_it() -> None:
    page = "```python run\nprint(1)\n```\n\n```text\n1\n```\n\n```python run\npass\n```\n\nso:\n"
    assert snippets(page) == [("print(1)\n", "1\n"), ("pass\n", "")]
