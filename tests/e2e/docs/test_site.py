"""The manual as a website."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.paths import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the site, which fails on broken links, and return its directory."""
    directory = tmp_path_factory.mktemp("manual") / "site"
    command = [sys.executable, ROOT / "scripts" / "lib" / "site.py", directory]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return directory


def test_every_link_points_to_a_file_of_the_site(site: Path) -> None:
    broken = set()
    for page in site.rglob("*.html"):
        for link in re.findall(r'(?:href|src)="?([^"\s>]+)', page.read_text(encoding="utf-8")):
            path = re.split("[?#]", link)[0]
            target = site / path[1:] if path.startswith("/") else page.parent / path
            if (
                "://" not in link
                and not link.startswith(("mailto:", "data:"))
                and not target.exists()
            ):
                broken.add((str(page.relative_to(site)), link))
    assert broken == set()


def test_every_code_block_is_rendered_as_code(site: Path) -> None:
    """An unknown fence would remain in the text, along with everything up to the next one."""
    pages = {str(page.relative_to(site)): page.read_text() for page in site.rglob("*.html")}
    assert [name for name, text in pages.items() if "```" in text] == []


def test_search_index_contains_the_runbooks(site: Path) -> None:
    index = json.dumps(json.loads((site / "search.json").read_text(encoding="utf-8")))
    assert "force-bootstrap" in index and "docs/how-to/runbooks/" in index


def test_mermaid_blocks_are_marked_for_rendering(site: Path) -> None:
    """The theme draws only elements of this class, and shows other blocks as source code."""
    source = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
    page = (site / "docs/internals/architecture/index.html").read_text(encoding="utf-8")
    assert page.count('class="mermaid"') == source.count("```mermaid") > 0
