"""Check that the links and file names in the documentation resolve."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.harness.paths import ROOT

PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
OTHER_PAGES = sorted([*ROOT.glob("examples/**/*.md"), ROOT / "benchmarks/README.md"])
SOURCES = [
    path
    for top in ("heroctl_core", "heroctl_cli", "tests", "scripts", "benchmarks")
    for path in sorted((ROOT / top).rglob("*.py"))
]
LIBRARY = ROOT / "heroctl_core"
LIBRARY_SOURCES = [path for path in SOURCES if path.is_relative_to(LIBRARY)]
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
FENCE = re.compile(r"^```.*?^```$", re.DOTALL | re.MULTILINE)
NAMED_PAGE = re.compile(r"\bdocs/[a-z/-]+\.md")
_PAGE = rf"(?P<page>{NAMED_PAGE.pattern})"
NAMED_SECTIONS = [
    re.compile(rf"{_PAGE}, (?P<heading>[A-Z0-9][^.,;)]*)"),
    re.compile(rf'{_PAGE}, "(?P<heading>[^"]+)"'),
    re.compile(rf'"(?P<heading>[^"]+)" in {_PAGE}'),
]
NAMED_MODULE = re.compile(r"`((?:\w+/)+[a-z_]+\.py)`(?:,\s+`(\w+)`)?")


def find_anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    text = FENCE.sub("", page.read_text(encoding="utf-8"))
    found = set()
    for heading in HEADING.findall(text):
        kept = re.sub(r"[^\w\s-]", "", heading.lower())
        found.add(kept.strip().replace(" ", "-"))
    return found


def find_broken_links(page: Path, text: str) -> list[str]:
    """Return the relative links in `text` that do not resolve from `page`."""
    found = []
    for link in LINK.findall(FENCE.sub("", text)):
        if "://" in link or link.startswith("mailto:"):
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.exists() or (anchor and anchor not in find_anchors(target)):
            found.append(link)
    return found


@pytest.mark.parametrize("page", PAGES + OTHER_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_resolve(page: Path) -> None:
    assert find_broken_links(page, page.read_text(encoding="utf-8")) == []


def test_pages_that_the_code_names_exist() -> None:
    paths = [*SOURCES, *ROOT.glob("examples/deploy/*.yaml")]
    named = {name for path in paths for name in NAMED_PAGE.findall(path.read_text("utf-8"))}
    assert len(named) > 3
    assert [name for name in sorted(named) if not (ROOT / name).exists()] == []


def find_named_sections(path: Path) -> set[tuple[str, str]]:
    """Return the page and heading of each section that a module's strings or a YAML file name."""
    text = path.read_text("utf-8")
    if not NAMED_PAGE.search(text):
        return set()
    passages = text.splitlines()
    if path.suffix == ".py":
        nodes = ast.walk(ast.parse(text))
        passages = [str(node.value) for node in nodes if isinstance(node, ast.Constant)]
    return {
        (match["page"], match["heading"])
        for passage in passages
        for pattern in NAMED_SECTIONS
        for match in pattern.finditer(" ".join(passage.split()))
    }


def has_section(page: str, heading: str) -> bool:
    """Return whether a page has this heading, with or without a runbook's number."""
    headings = HEADING.findall(FENCE.sub("", (ROOT / page).read_text("utf-8")))
    return heading in {re.sub(r"^\d+\. ", "", found) for found in headings}


@pytest.mark.parametrize(
    "files", ["heroctl_core/**/*.py", "heroctl_cli/**/*.py", "examples/deploy/*.yaml"]
)
def test_named_sections_exist(files: str) -> None:
    named = {section for path in ROOT.glob(files) for section in find_named_sections(path)}
    assert named
    assert [section for section in sorted(named) if not has_section(*section)] == []


@pytest.mark.parametrize("files", [PAGES, LIBRARY_SOURCES], ids=["pages", "library"])
def test_named_modules_exist(files: list[Path]) -> None:
    """A name in backticks that directly follows a module's path must occur in that module."""
    named = {
        (file, module, name)
        for file in files
        for module, name in NAMED_MODULE.findall(file.read_text("utf-8"))
    }
    assert len({(module, name) for _, module, name in named}) > 30
    missing = []
    for file, module, name in sorted(named):
        packages = [parent for parent in file.parents if parent.is_relative_to(LIBRARY)]
        candidates = [top / module for top in (ROOT, LIBRARY, ROOT / "tests", *packages)]
        paths = [path for path in candidates if path.exists()]
        if not paths or not re.search(rf"\b{name}\b", paths[0].read_text("utf-8")):
            missing.append((file.relative_to(ROOT), module, name))
    assert missing == []


def list_definitions(path: Path) -> set[str]:
    nodes = ast.walk(ast.parse(path.read_text("utf-8")))
    return {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.ClassDef)}


def test_map_of_the_core_names_only_existing_files_and_functions() -> None:
    """In each list item, a function must be defined in the file that was named before it."""
    sections = (ROOT / "docs/internals/architecture.md").read_text("utf-8").split("\n## ")
    promises = sections[1].split("\n**")[1:]
    assert len(promises) == 5
    missing = []
    for promise in promises:
        items = promise.split("\n- ")[1:]
        assert items
        for item in items:
            path = None
            for name in re.findall(r"`([^`]+)`", item):
                if name.endswith((".py", "/")):
                    path = LIBRARY / name
                    is_found = path.exists()
                else:
                    is_found = path and path.is_file() and name in list_definitions(path)
                if not is_found:
                    missing.append(name)
    assert missing == []


def test_every_page_is_reached_from_the_readme() -> None:
    seen: set[Path] = set()
    waiting = [ROOT / "README.md"]
    while waiting:
        page = waiting.pop()
        if page in seen or page.suffix != ".md" or not page.exists():
            continue
        seen.add(page)
        links = LINK.findall(FENCE.sub("", page.read_text(encoding="utf-8")))
        waiting += [(page.parent / link.partition("#")[0]).resolve() for link in links if link]
    assert sorted(set((ROOT / "docs").rglob("*.md")) - seen) == []


@pytest.mark.parametrize("link", ["nowhere.md", "limits.md#no-such-heading", "#neither"])
def test_a_broken_link_is_found(link: str) -> None:
    assert find_broken_links(ROOT / "docs/reference/limits.md", f"see [this]({link})") == [link]
