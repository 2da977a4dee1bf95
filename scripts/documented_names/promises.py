"""Decide which broken promises lack an upgrade step in the changelog."""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
# The first line is the release whose manual showed the names.
PROMISES: Final = ROOT / "tests/vectors/documented-names.txt"


def read_upgrade_steps(changelog: str, release: str) -> list[str]:
    """Return the items under "When you upgrade" of the releases after `release`."""
    newer, heading, _ = changelog.partition(f"\n## {release} ")
    if not heading:
        raise ValueError(f"the changelog has no section for release {release}")
    sections = re.findall(r"(?ms)^### When you upgrade$(.*?)(?=^###? |\Z)", newer)
    return [step for section in sections for step in re.split(r"(?m)^- ", section)]


def list_unannounced(broken: Collection[str], steps: Collection[str]) -> list[str]:
    """Return the broken promises that no upgrade step names in backticks.

    A step for a removed command, route, key or object also covers its parts. A step for one option
    or parameter must name it together with its command or route.
    """
    names = {line: _split_name(line) for line in broken}
    unannounced = []
    for line, name in names.items():
        owners = [other for other in names.values() if other == name[: len(other)]]
        terms = _list_terms(min(owners, key=len))
        if not any(all(_is_named(term, step) for term in terms) for step in steps):
            unannounced.append(line)
    return unannounced


def _split_name(line: str) -> tuple[str, ...]:
    """Return the kind of a promise and the parts of its name, from the outside in."""
    kind, *words = line.partition("(")[0].split()
    if kind in ("python", "call", "keyword", "subclass"):
        path = re.sub(r"^(cp|client|async_client)\.", "", words[0])
        return ("python", *path.split("."), *(words[1:] if kind == "keyword" else ()))
    if kind == "key":
        return (kind, *words[0].split("."))
    return (kind, *{"command": words[1:], "exit": words[1:2]}.get(kind, words))


def _list_terms(name: tuple[str, ...]) -> list[str]:
    kind, *parts = name
    if kind == "route":  # The method, the path, and then possibly a place and a parameter.
        return [parts[1], *parts[3:]]
    if kind == "command" and parts[-1].startswith("-"):
        return [" ".join(parts[:-1]) or "heroctl", parts[-1]]
    return [" ".join(parts) if kind == "command" else ".".join(parts[-2:])]


def _is_named(term: str, step: str) -> bool:
    pattern = rf"(?<![\w-]){re.escape(term)}(?![\w/-])"
    return any(re.search(pattern, code) for code in re.findall(r"`([^`]+)`", step))
