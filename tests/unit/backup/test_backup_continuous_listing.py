"""Tests for finding gaps and foreign segments in a listing."""

from __future__ import annotations

from itertools import pairwise

import pytest

from heroctl_core.backup.continuous.inspection import (
    SKEW_MS,
    filter_own_segments,
    find_foreign_segment,
)
from heroctl_core.backup.findings import find_gaps
from heroctl_core.backup.names import build_segment_name
from heroctl_core.backup.repair.reading import RangedObject
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.snapshot.change_segment import SegmentHeader

OURS, THEIRS = "a1" * 16, "b2" * 16
FIRST, SECOND = (1, "ab" * 8), (2, "cd" * 8)


def make_segment(
    after: int,
    revision: int,
    stored_ms: int = 0,
    cluster_id: str = OURS,
    lineage: tuple[tuple[int, str], ...] = (FIRST,),
) -> ListedObject:
    head = SegmentHeader(cluster_id, lineage, 1, after, revision)
    return ListedObject(build_segment_name(head, f"{after:032x}{revision:032x}"), 1, stored_ms)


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


def test_only_segments_of_the_own_generation_count() -> None:
    again = (FIRST, SECOND)
    listed = [
        make_segment(0, 10),
        make_segment(10, 20, cluster_id=THEIRS),
        make_segment(10, 20, lineage=again),
    ]
    listed.append(ListedObject("notes.txt", 1, 0))
    [first] = filter_own_segments(listed, OURS, FIRST)
    [second] = filter_own_segments(listed, OURS, SECOND)
    assert (first.parsed_name.revision, second.parsed_name.revision) == (10, 20)


def test_segment_beyond_the_own_revision_is_foreign() -> None:
    segments = filter_own_segments(
        [make_segment(0, 10, 500), make_segment(10, 21, 500), make_segment(10, 22, 400)],
        OURS,
        FIRST,
    )
    assert find_foreign_segment(segments, 22, 0, 1) is None
    found = find_foreign_segment(segments, 20, 500 - SKEW_MS - 1, 1)
    assert found is not None and (found.parsed_name.revision, found.stored_ms) == (21, 500)
    assert find_foreign_segment(segments, 20, 500 - SKEW_MS, 1) is None
    assert (
        find_foreign_segment(segments, 20, 0, 2) is None
    )  # An online restore replaced all of them.
