"""The Markdown that all generated pages have in common."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

WIDTH: Final = 100
GENERATED_NOTE: Final = "<!-- Made by scripts/generate: change the code, not this page. -->"


def format_row(cells: Iterable[str]) -> str:
    """Return one row of a table."""
    return "".join(f"| {cell} " if cell else "| " for cell in cells) + "|"


def format_names(names: Iterable[str]) -> str:
    """Return the names as code, separated by commas."""
    return ", ".join(f"`{name}`" for name in names)


def make_anchor(heading: str) -> str:
    """Return the anchor that GitHub gives a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
