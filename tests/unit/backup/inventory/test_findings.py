"""What a reading of a destination proves, compared with what the cluster has uploaded."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.inventory.coverage import Listing, ReadResults, assess
from heroctl_core.backup.inventory.findings import (
    ExpectedContents,
    Judgement,
    build_finding,
    is_plausible,
)
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.services.backup_records.damage import DamageFinding

CLUSTER_ID = "a" * 12


def snapshot(revision: int, cluster_id: str = CLUSTER_ID) -> str:
    return build_archive_name("shop", cluster_id, 1, revision, 0, "b" * 8)


def segment(after: int, restore_id: str = "x") -> str:
    extent = f"r{after + 10:012}-after-{after:012}"
    return f"heroctl-{CLUSTER_ID}-{extent}-g1-{restore_id}-e1-{'c' * 16}.piece"


EXPECTED = ExpectedContents(f"{CLUSTER_ID}-g1-x", 1, snapshot(30), 10, 50)
STORED = {snapshot(10), snapshot(30), *map(segment, (10, 20, 30, 40))}


def build_listing(names: set[str]) -> Listing:
    return Listing(dict.fromkeys(names, 1))


def list_ranges(listing: Listing, reads: ReadResults) -> list[tuple[int, int]]:
    found = assess(listing, EXPECTED, reads).judgement.found
    assert all(map(is_plausible, found))
    return [(finding.after, finding.revision) for finding in found]


@pytest.mark.parametrize(
    ("deleted", "ranges"),
    [
        (set(), []),
        ({segment(40)}, [(40, 50)]),
        ({segment(20)}, [(20, 30)]),
        ({snapshot(30)}, [(29, 30)]),
        ({segment(10), segment(20), snapshot(10)}, []),
        ({segment(10), segment(20)}, [(10, 30)]),
        (set(map(segment, (10, 20, 30, 40))), [(10, 50)]),
    ],
)
def test_uploaded_objects_that_retention_keeps_must_be_listed(
    deleted: set[str], ranges: list[tuple[int, int]]
) -> None:
    listing = build_listing(STORED - deleted)
    reads = ReadResults(intact=STORED - deleted)
    assert list_ranges(listing, reads) == ranges
    assert list_ranges(replace(listing, is_complete=False), reads) == []
    assert list_ranges(build_listing(STORED), replace(reads, unreadable=deleted)) == []


def test_expired_and_foreign_objects_are_no_findings() -> None:
    damaged = {segment(10), segment(30, "other"), snapshot(40, "f" * 12)}
    listing = build_listing(STORED - {segment(20)} | damaged)
    reads = ReadResults(damaged=damaged)
    assert list_ranges(listing, reads) == [(10, 20), (20, 30)]
    assert list_ranges(replace(listing, floors={EXPECTED.timeline: 30}), reads) == []


def test_only_authenticated_objects_disprove_a_finding() -> None:
    known = (
        build_finding(segment(40), 1, "restore test"),
        DamageFinding("segment", None, 1, 30, 50, 1, "verification"),
        DamageFinding("snapshot", None, 1, 0, 30, 1, "verification"),
    )
    expected = replace(EXPECTED, findings=known)
    unread = {segment(40), snapshot(10)}
    listing = build_listing(STORED)
    reads = ReadResults(intact=STORED - unread, unreadable=unread)
    assert assess(listing, expected, reads).judgement == Judgement()
    assert assess(listing, expected, ReadResults(intact=STORED)).judgement == Judgement(
        disproved=known
    )
