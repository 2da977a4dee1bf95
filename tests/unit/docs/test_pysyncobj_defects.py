"""Check that every defect in docs/internals/pysyncobj.md has its two tests."""

from __future__ import annotations

import re

from tests.harness.paths import ROOT

ROWS = [*range(14), *range(21, 31)]
# These workarounds are verified by tests of a wider behavior.
VERIFIED_ELSEWHERE = {
    24: (
        "unit/raft/consensus/test_leadership_transfer.py",
        "test_writes_during_transfers_are_applied_exactly_once",
    ),
    27: ("simulation/test_seeds.py", "test_seed_is_deterministic_across_processes"),
    29: (
        "e2e/library/test_embedded_faults.py",
        "test_engine_exception_stops_node_and_fails_pending_writes",
    ),
}


def find_tested_rows(pattern: str) -> set[int]:
    source = "".join(path.read_text() for path in (ROOT / "tests/contract").glob(pattern))
    return set(map(int, re.findall(r"^def test_row_(\d+)_", source, re.MULTILINE)))


def test_every_defect_has_its_row() -> None:
    """Rows 0 to 13 are safety defects, and rows 21 to 30 are the others."""
    page = (ROOT / "docs/internals/pysyncobj.md").read_text("utf-8")
    assert list(map(int, re.findall(r"^\| (\d+) \|", page, re.MULTILINE))) == ROWS


def test_every_defect_has_its_two_tests() -> None:
    """One test reproduces the defect, and the other verifies the workaround."""
    assert find_tested_rows("test_pysyncobj_stock*.py") == set(ROWS)
    assert find_tested_rows("test_pysyncobj_fixed*.py") | set(VERIFIED_ELSEWHERE) == set(ROWS)
    for path, name in VERIFIED_ELSEWHERE.values():
        assert f"\ndef {name}(" in (ROOT / "tests" / path).read_text()
