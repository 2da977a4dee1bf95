"""The names of snapshots and change segments."""

from __future__ import annotations

import pytest

from heroctl_core.backup.naming.names import (
    ArchiveName,
    SegmentName,
    build_archive_name,
    build_segment_name,
    parse_archive_name,
    parse_segment_name,
    segment_listing_marker,
)
from heroctl_core.backup.storage.base import is_object_name
from heroctl_core.snapshot.change_segment import SegmentHeader

ID = "c3f9a1b2c4d5" + 20 * "0"
SEGMENT_DIGEST = "8e7f6a5b8e7f6a5b" + 48 * "0"


LINEAGE = ((1, "ab" * 8), (2, "cd" * 8))


def head(
    after: int, revision: int, epoch: int = 1, lineage: tuple[tuple[int, str], ...] = LINEAGE
) -> SegmentHeader:
    return SegmentHeader(ID, lineage, epoch, after, revision)


def test_segment_name_round_trips() -> None:
    name = build_segment_name(head(4700, 4711, epoch=3), SEGMENT_DIGEST)
    assert name == (
        "heroctl-c3f9a1b2c4d5-r000000004711-after-000000004700-g2-cdcdcdcdcdcdcdcd"
        "-e3-8e7f6a5b8e7f6a5b.piece"
    )
    assert parse_segment_name(name) == SegmentName(
        "c3f9a1b2c4d5", 2, "cd" * 8, 3, 4700, 4711, "8e7f6a5b8e7f6a5b"
    )
    assert parse_archive_name(name) is None


def test_longest_segment_name_is_a_valid_object_name() -> None:
    lineage = ((10**10 - 1, "a-" * 32),)
    name = build_segment_name(
        head(10**17, 10**18 - 1, epoch=10**10 - 1, lineage=lineage), SEGMENT_DIGEST
    )
    found = parse_segment_name(name)
    assert is_object_name(name) and found is not None
    assert (found.restore_id, found.revision) == ("a-" * 32, 10**18 - 1)


def test_names_sort_by_revision() -> None:
    """A listing can therefore start after a given revision."""
    tenth = (*LINEAGE, (10, "ef" * 8))
    heads = [head(9, 99), head(99, 1000, 9), head(1000, 10**6, 10, tenth), head(10, 10**7)]
    names = [build_segment_name(each, SEGMENT_DIGEST) for each in heads]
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
        build_segment_name(head(1, 2), SEGMENT_DIGEST) + ".partial",
        "changes/" + build_segment_name(head(1, 2), SEGMENT_DIGEST),
        build_segment_name(head(2, 2), SEGMENT_DIGEST),
        build_segment_name(head(3, 2), SEGMENT_DIGEST),
    ],
)
def test_foreign_or_backward_name_is_not_parsed(name: str) -> None:
    assert parse_segment_name(name) is None


DIGEST = "8e7f6a5b" + 56 * "0"
CREATED_MS = 1_797_390_000_000  # 2026-12-16T03:00:00Z


def test_archive_name_round_trips() -> None:
    name = build_archive_name("shop-eu", ID, 2, 4711, CREATED_MS, DIGEST)
    assert name == "heroctl-shop-eu-20261216T030000Z-g2-r4711-c3f9a1b2c4d5-8e7f6a5b.tar.gz"
    assert parse_archive_name(name) == ArchiveName(
        "shop-eu", "c3f9a1b2c4d5", 2, 4711, CREATED_MS, "8e7f6a5b"
    )


@pytest.mark.parametrize(
    "name",
    [
        "notes.txt",
        "heroctl-shop-20260230T030000Z-g1-r1-c3f9a1b2c4d5-8e7f6a5b.tar.gz",
        "heroctl-shop-20261216T030000Z-g1-r1-c3f9a1b2c4d5-8e7f6a5b.tar.gz.partial",
        "other/heroctl-shop-20261216T030000Z-g1-r1-c3f9a1b2c4d5-8e7f6a5b.tar.gz",
    ],
)
def test_foreign_name_is_not_parsed(name: str) -> None:
    assert parse_archive_name(name) is None
