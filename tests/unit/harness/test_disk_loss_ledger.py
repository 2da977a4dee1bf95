"""Tests for the check of acknowledged writes that scripts/faults disk-loss uses."""

from __future__ import annotations

from random import Random

import pytest

from tests.harness.stress.disk_loss.ledger import (
    Ledger,
    RecordedWrite,
    find_lost_in_race,
    find_lost_in_sequence,
)
from tests.harness.stress.disk_loss.operations import SETTINGS, Operation, Outcome

APPLIED, EXISTS, UNKNOWN = Outcome.APPLIED, Outcome.EXISTS, Outcome.UNKNOWN


def make_writes(outcomes: dict[int | None, Outcome]) -> list[RecordedWrite]:
    return [
        RecordedWrite("HTTP", 1, Operation(SETTINGS, "row", value, False, "id"), outcome)
        for value, outcome in outcomes.items()
    ]


@pytest.mark.parametrize(
    ("outcomes", "found", "lost"),
    [
        ({1: APPLIED, 2: APPLIED}, 2, []),
        ({1: APPLIED, 2: APPLIED}, 1, [2]),
        ({1: APPLIED, 2: APPLIED}, None, [2, 1]),
        ({1: APPLIED}, 7, [1]),
        ({1: APPLIED, None: APPLIED}, None, []),
        ({1: APPLIED, None: APPLIED}, 1, [None]),
        ({1: APPLIED, 2: UNKNOWN}, 1, []),
        ({1: APPLIED, 2: UNKNOWN}, 2, []),
        ({1: APPLIED, 2: UNKNOWN}, None, [1]),
    ],
)
def test_row_must_have_its_last_acknowledged_value_or_a_later_one(
    outcomes: dict[int | None, Outcome], found: int | None, lost: list[int | None]
) -> None:
    writes = find_lost_in_sequence(make_writes(outcomes), found)
    assert [write.operation.value for write in writes] == lost


@pytest.mark.parametrize(
    ("outcomes", "found", "lost"),
    [
        ({1: APPLIED, 2: EXISTS}, 1, []),
        ({1: APPLIED, 2: UNKNOWN}, 2, [1]),
        ({1: UNKNOWN, 2: EXISTS}, 1, []),
        ({1: UNKNOWN, 2: EXISTS}, None, [2]),
        ({1: UNKNOWN, 2: EXISTS}, 2, [2]),
        ({1: UNKNOWN, 2: UNKNOWN}, None, []),
    ],
)
def test_refused_creation_needs_the_row_of_a_rival(
    outcomes: dict[int | None, Outcome], found: int | None, lost: list[int | None]
) -> None:
    writes = find_lost_in_race(make_writes(outcomes), found)
    assert [write.operation.value for write in writes] == lost


def test_writes_before_the_check_do_not_hide_a_loss() -> None:
    ledger = Ledger(Random(1))
    for start in (1, 2):
        for _ in range(50):
            ledger.record_answer(ledger.begin_write("HTTP", SETTINGS, start), APPLIED)
    assert [write.start for write in ledger.check_rows(2, {})] == [1] * 50
    assert ledger.check_rows(2, {}) == []
