"""Check that docs/reference/limits.md lists every limit with the value in the code."""

from __future__ import annotations

import importlib
import re

import pytest

from heroctl_core import limits
from tests.harness.paths import ROOT

PAGE = ROOT / "docs/reference/limits.md"
ROW = re.compile(
    r"^\| `([A-Za-z_.]+)` \| ([0-9 ]+?) ?(B|KiB|MiB|ms|s|min|h|days)? \|", re.MULTILINE
)
UNITS_S = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "days": 24 * 3600}
UNITS_BYTES = {"B": 1, "KiB": 1024, "MiB": 1024 * 1024}
ARE_UNITS = {"KIB", "MIB"}


def read_documented_limits() -> dict[str, float]:
    """Return each documented value by name, converted to the unit of its constant."""
    found = {}
    for name, number, unit in ROW.findall(PAGE.read_text(encoding="utf-8")):
        value = float(number.replace(" ", ""))
        if unit in UNITS_S:
            value *= UNITS_S[unit] * (1000 if name.endswith("_MS") else 1)
        elif unit:
            value *= UNITS_BYTES[unit]
        assert name not in found, f"{name} is listed twice"
        found[name] = value
    return found


def read_constant(name: str) -> float:
    """Return the value of `NAME` in limits.py, or of `module.NAME`."""
    module, _, constant = name.rpartition(".")
    return float(getattr(importlib.import_module(f"heroctl_core.{module or 'limits'}"), constant))


def test_every_limit_is_on_the_page() -> None:
    named = {name for name in vars(limits) if name.isupper()} - ARE_UNITS
    assert {name for name in read_documented_limits() if "." not in name} == named


@pytest.mark.parametrize("name", sorted(read_documented_limits()))
def test_documented_value_matches_the_code(name: str) -> None:
    assert read_documented_limits()[name] == read_constant(name)


def test_every_table_row_is_parsed() -> None:
    """An unparsed row could name a constant that no longer exists."""
    lines = PAGE.read_text(encoding="utf-8").splitlines()
    assert [line for line in lines if line.startswith("| `") and not ROW.match(line)] == []


def test_units_are_converted() -> None:
    found = read_documented_limits()
    assert len(found) > 40
    assert found["ROW_BYTES"] == 196_608
    assert found["METRIC_WINDOW_MS"] == 604_800_000
    assert found["raft.generations.rules.LEAVE_AFTER_NO_QUORUM_S"] == 30
