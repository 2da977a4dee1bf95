"""The name of a piece at a destination, and what is read from it."""

from __future__ import annotations

import pytest

from heroctl_core.backup.names import (
    SegmentName,
    build_segment_name,
    parse_archive_name,
    parse_segment_name,
    segment_listing_marker,
)
from heroctl_core.backup.storage.base import is_object_name
from heroctl_core.snapshot.change_segment import SegmentHeader

ID, DIGEST = "c3f9a1b2c4d5" + 20 * "0", "8e7f6a5b8e7f6a5b" + 48 * "0"


LINEAGE = ((1, "ab" * 8), (2, "cd" * 8))


def head(
    after: int, revision: int, epoch: int = 1, lineage: tuple[tuple[int, str], ...] = LINEAGE
) -> SegmentHeader:
    return SegmentHeader(ID, lineage, epoch, after, revision)


def test_a_name_says_where_a_piece_belongs() -> None:
    """Cluster, the end of its lineage, epoch, both revisions, and what the bytes must be."""
    name = build_segment_name(head(4700, 4711, epoch=3), DIGEST)
    assert name == (
        "heroctl-c3f9a1b2c4d5-r000000004711-after-000000004700-g2-cdcdcdcdcdcdcdcd"
        "-e3-8e7f6a5b8e7f6a5b.piece"
    )
    assert parse_segment_name(name) == SegmentName(
        "c3f9a1b2c4d5", 2, "cd" * 8, 3, 4700, 4711, "8e7f6a5b8e7f6a5b"
    )
    assert parse_archive_name(name) is None


def test_any_piece_has_a_name_that_destinations_take() -> None:
    """Also the longest one, with a restore id that somebody chose."""
    lineage = ((10**10 - 1, "a-" * 32),)
    name = build_segment_name(head(10**17, 10**18 - 1, epoch=10**10 - 1, lineage=lineage), DIGEST)
    found = parse_segment_name(name)
    assert is_object_name(name) and found is not None
    assert (found.restore_id, found.revision) == ("a-" * 32, 10**18 - 1)


def test_listings_have_them_in_the_order_of_revisions() -> None:
    """Whatever generation and epoch. So a listing can begin behind a revision."""
    tenth = (*LINEAGE, (10, "ef" * 8))
    heads = [head(9, 99), head(99, 1000, 9), head(1000, 10**6, 10, tenth), head(10, 10**7)]
    names = [build_segment_name(each, DIGEST) for each in heads]
    assert sorted(names) == names
    assert (
        names[0]
        < segment_listing_marker(ID, 99)
        < names[1]
        < segment_listing_marker(ID, 1000)
        < names[2]
    )
    assert segment_listing_marker("c3f9a1b2c4d4", 10**11) < segment_listing_marker(ID) < names[0]


@pytest.mark.parametrize(
    "name",
    [
        "notes.txt",
        build_segment_name(head(1, 2), DIGEST) + ".partial",
        "changes/" + build_segment_name(head(1, 2), DIGEST),
        build_segment_name(head(2, 2), DIGEST),
        build_segment_name(head(3, 2), DIGEST),
    ],
)
def test_foreign_objects_have_no_such_name(name: str) -> None:
    """What somebody else put there is never taken for ours; each piece goes forward."""
    assert parse_segment_name(name) is None
