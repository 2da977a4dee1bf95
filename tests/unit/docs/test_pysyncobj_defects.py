"""Check that docs/internals/pysyncobj.md cites two tests for every pysyncobj defect."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from tests.harness.paths import ROOT

TEXT = (ROOT / "docs/internals/pysyncobj.md").read_text("utf-8")
DEFECTS, TESTS = TEXT.split("## Two tests for each row")
ROWS = [*range(14), *range(21, 31)]


def parse_numbered_rows(text: str) -> dict[int, list[str]]:
    """Return the cells of each numbered table row, by row number."""
    rows = re.findall(r"^\| (\d+) \|(.*)\|$", text, re.MULTILINE)
    return {int(number): [cell.strip() for cell in rest.split(" | ")] for number, rest in rows}


def find_function_names(path: Path) -> set[str]:
    """Return the names of the functions defined in a file."""
    tree = ast.parse(path.read_text("utf-8"))
    return {node.name for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)}


def test_every_defect_has_its_row() -> None:
    """Rows 0 to 13 are safety defects, and rows 21 to 30 are the others."""
    assert list(parse_numbered_rows(DEFECTS)) == ROWS
    assert list(parse_numbered_rows(TESTS)) == ROWS


def test_every_defect_has_its_two_tests() -> None:
    """One test reproduces the defect, and the other verifies the workaround."""
    for number, (stock, ours) in parse_numbered_rows(TESTS).items():
        for cell in (stock, ours):
            path, name = re.fullmatch(r"`(.+\.py)::(test_\w+)`", cell).groups()  # type: ignore[union-attr]
            assert name in find_function_names(ROOT / "tests" / path), cell
        assert "pysyncobj_stock" in stock and f"::test_row_{number}_" in stock
        assert "pysyncobj_stock" not in ours
