"""Build the manual as a searchable website.

Zensical converts the pages to HTML, and fails on a link to a missing page or heading.
"""

from __future__ import annotations

import argparse
import json
import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
GENERATOR = "zensical==0.1.6"
SITE = ROOT / ".run" / "site"
INDEX = "docs/README.md"
# The pages, and the files that they link to.
SOURCES = (
    *(":(glob)*.md", "LICENSE", "docs", "examples"),
    *("benchmarks/README.md", "scripts/demo-rebuild"),
)
SETTINGS = """
[project]
site_name = "HeroCtl"
docs_dir = "pages"
nav = [{nav}]

[project.theme]
font = false  # Do not load fonts from another host.
features = ["navigation.sections", "navigation.top", "content.code.copy", "search.highlight"]
palette = [
  {{ media = "(prefers-color-scheme: light)", scheme = "default" }},
  {{ media = "(prefers-color-scheme: dark)", scheme = "slate" }},
]

# Headings have the anchors that links in the repository use.
[project.markdown_extensions.toc]
permalink = true
slugify = {{ object = "pymdownx.slugs.slugify", kwds = {{ case = "lower" }} }}

[project.markdown_extensions.pymdownx.highlight]

# On pages with a diagram, the theme loads the Mermaid script from a CDN.
[project.markdown_extensions.pymdownx.superfences]
custom_fences = [
  {{ name = "mermaid", class = "mermaid", format = "pymdownx.superfences.fence_code_format" }},
]
"""


def parse_navigation(index: str, pages: list[str]) -> dict[str, list[str]]:
    """Return the pages of each section in the index's table, followed by all other pages."""
    sections: dict[str, list[str]] = {}
    for name, links in re.findall(r"^\| \*\*(.+?)\*\* \| (.*)", index, re.MULTILINE):
        sections[name] = []
        for link in re.findall(r"\]\(([^)#]+)\.md", links):
            stem = posixpath.normpath(f"docs/{link}")
            subpages = [page for page in pages if page.startswith(f"{stem}/")]
            sections[name] += [f"{stem}.md", *subpages]
    named = {"README.md", INDEX, *(page for listed in sections.values() for page in listed)}
    return {**sections, "More": [page for page in pages if page not in named]}


def strip_run_markers(page: str) -> str:
    """Remove the `run` marker from code fences, because Zensical would treat them as text."""
    return page.replace("```python run\n", "```python\n")


def list_sources(root: Path) -> list[str]:
    """List the files to publish. Untracked files are excluded, because they may be keys."""
    command = ["git", "-C", root, "ls-files", "-z", "--", *SOURCES]
    return subprocess.check_output(command, text=True).split("\0")[:-1]


def build(folder: Path) -> int:
    """Write the site to a new directory, and return the generator's exit code."""
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        for source in list_sources(ROOT):
            path = ROOT / source
            copy = work / "pages" / source
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, copy)
            if path.suffix == ".md":
                copy.write_text(
                    strip_run_markers(path.read_text(encoding="utf-8")), encoding="utf-8"
                )
        pages = sorted(str(path.relative_to(work / "pages")) for path in work.rglob("*.md"))
        index = (ROOT / INDEX).read_text(encoding="utf-8")
        nav = [
            f"{{{json.dumps(k)} = {json.dumps(v)}}}"
            for k, v in parse_navigation(index, pages).items()
        ]
        settings = SETTINGS.format(nav=", ".join(['"README.md"', json.dumps(INDEX), *nav]))
        (work / "zensical.toml").write_text(settings, encoding="utf-8")
        uvx = Path(sys.executable).with_name("uvx")
        command = [uvx, "--quiet", "--from", GENERATOR, "zensical", "build", "--strict"]
        done = subprocess.run(command, cwd=work, check=False)
        if done.returncode == 0:
            if folder == SITE:  # Replace the previous build.
                shutil.rmtree(folder, ignore_errors=True)
            shutil.copytree(work / "site", folder)
    return done.returncode


def main() -> int:
    """Build the site, and return the exit code."""
    parser = argparse.ArgumentParser(prog="scripts/build-manual", description=__doc__)
    parser.add_argument(
        "folder",
        nargs="?",
        type=Path,
        default=SITE,
        metavar="DIRECTORY",
        help="a new directory (default: .run/site)",
    )
    folder = parser.parse_args().folder
    if folder != SITE and folder.exists():
        parser.error(f"{folder} already exists")
    if code := build(folder):
        return code
    print(f"to view it, run: python3 -m http.server --bind 127.0.0.1 --directory {folder}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
