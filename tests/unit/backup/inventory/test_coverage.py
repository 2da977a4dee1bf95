"""Tests for finding gaps in a listing."""

from __future__ import annotations

from itertools import pairwise

import pytest

from heroctl_core.backup.inventory.coverage import find_gaps
from heroctl_core.backup.repair.reading import RangedObject


def chain_start(revisions: list[tuple[int, int]], after: int, revision: int) -> int:
    gaps = [*find_gaps([RangedObject("", 1, *each) for each in revisions], after, revision)]
    return gaps[-1][1] if gaps else after


CHAIN = [*pairwise(range(0, 110, 10))]  # up to revision 100


@pytest.mark.parametrize(
    ("there", "whole"),
    [
        (CHAIN, 0),
        (CHAIN[3:], 30),  # Retention deleted the first ones.
        (CHAIN[:5] + CHAIN[6:], 60),
        (CHAIN[:5] + CHAIN[6:8] + CHAIN[9:], 90),  # The newest gap counts.
        (CHAIN[:9], 100),  # the last one is gone
        ([], 100),
        ([*CHAIN[:5], (45, 60), *CHAIN[6:]], 0),  # another leader began earlier
        ([*CHAIN[:9], (20, 100)], 0),  # one covers several
        ([*CHAIN, (100, 110)], 0),  # It is stored but not recorded yet.
        ([*CHAIN[:9], (90, 110)], 0),
    ],
)
def test_chain_starts_after_the_newest_gap(there: list[tuple[int, int]], whole: int) -> None:
    assert chain_start(there[::-1], 0, 100) == whole


def test_revisions_that_were_never_sent_are_no_gap() -> None:
    assert chain_start(CHAIN[5:], 50, 100) == 50
    assert chain_start(CHAIN[4:], 50, 100) == 50
    assert chain_start([], 0, 0) == 0
