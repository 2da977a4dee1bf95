"""Tests for picking the stored objects that a cluster may not descend from."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.conflicts.collision_rules import (
    OwnHistory,
    list_current_segments,
    list_unknown_snapshots,
)
from heroctl_core.backup.naming.names import build_archive_name, build_segment_name
from heroctl_core.backup.naming.ownership import Owner
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.limits import BACKUP_RECORDS
from heroctl_core.services.backup_records.backup_records import Archive, Run, RunState
from heroctl_core.snapshot.change_segment import SegmentHeader

DAY_MS = 86_400_000
OURS = "c" * 32
OWN = OwnHistory(Owner("prod", OURS), (2, "b"), 2, 50, 0, [], [], now_ms=10 * DAY_MS)


def name(day: int, revision: int, generation: int = 2, cluster_id: str = OURS) -> str:
    return build_archive_name("prod", cluster_id, generation, revision, day * DAY_MS, "ab" * 32)


def make_run(day: int, archive: str = "") -> Run:
    return Run(day * DAY_MS, day * DAY_MS, "n1", "m1", state=RunState.DONE, archive=archive)


def has_unknown(own: OwnHistory, *names: str) -> bool:
    return bool(list_unknown_snapshots([ListedObject(each, 1, 0) for each in names], own))


@pytest.mark.parametrize(
    ("stored", "is_unknown"),
    [
        ([], False),
        ([name(1, 50)], True),
        ([name(1, 1)], True),  # Runs alone raise the revision past it.
        ([name(1, 99, generation=1)], False),
        ([name(2, 40), name(1, 99)], False),  # An older release accepted the lower revision.
        ([name(2, 40), name(2, 41)], True),
        ([name(2, 40), name(11, 99)], True),  # The clock was rolled back with the disk.
        ([name(99, 30), name(3, 41)], True),  # A wrong clock dated an own snapshot.
        ([name(1, 99, cluster_id="d" * 12)], False),
        (["notes.txt"], False),
    ],
)
def test_rolled_back_cluster_is_detected(stored: list[str], *, is_unknown: bool) -> None:
    own = replace(OWN, runs=[make_run(2, name(2, 40)), make_run(99, name(99, 30))])
    assert has_unknown(own, *stored) is is_unknown


def test_discovered_snapshot_is_not_an_ancestor_but_own_one_is() -> None:
    discovered = Archive(name(1, 40), OURS, 2, 40, DAY_MS, 1, "")
    rewrapped = discovered.name.replace("-abababab", "-cdcdcdcd")
    assert has_unknown(replace(OWN, archives=[discovered]), rewrapped)
    assert not has_unknown(replace(OWN, archives=[replace(discovered, run="1-1")]), rewrapped)


def test_restore_and_accept_older_apply_to_every_destination() -> None:
    accepted = replace(make_run(2, name(2, 40)), accepts_older=True)
    assert not has_unknown(replace(OWN, runs=[accepted]), name(1, 99))
    assert not has_unknown(replace(OWN, restored_revision=100), name(1, 99))
    assert has_unknown(replace(OWN, restored_revision=98), name(1, 99))


def test_snapshot_older_than_the_records_is_judged_by_revision() -> None:
    own = replace(OWN, runs=[make_run(9)] * (BACKUP_RECORDS - 1) + [make_run(5)])
    assert not has_unknown(own, name(4, 49))
    assert has_unknown(own, name(4, 51))
    assert has_unknown(own, name(6, 49))
    assert has_unknown(replace(own, runs=own.runs[1:]), name(4, 49))


def test_only_segments_of_the_own_timeline_that_nothing_replaced_count() -> None:
    own = SegmentHeader(OURS, (OWN.generation,), 2, 0, 20)
    heads = [
        own,
        replace(own, revision=21, epoch=3),  # The image predates an online restore.
        replace(own, revision=22, epoch=1),
        replace(own, revision=23, cluster_id="d" * 32),
        replace(own, revision=24, lineage=((2, "twin"),)),
        replace(own, revision=9),
    ]
    listing = [ListedObject(build_segment_name(head, "0" * 16), 1, 0) for head in heads]
    current = list_current_segments(listing, replace(OWN, restored_revision=10))
    assert [segment.revision for _, segment in current] == [21, 20]
