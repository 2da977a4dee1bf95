"""What a reading of a destination proves, compared with what the cluster has uploaded."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.findings import (
    ExpectedContents,
    Judgement,
    ObservedContents,
    build_finding,
    is_plausible,
    judge_observation,
)
from heroctl_core.backup.names import build_archive_name
from heroctl_core.catalogue.damage import DamageFinding

CLUSTER_ID = "a" * 12


def snapshot(revision: int, cluster_id: str = CLUSTER_ID) -> str:
    return build_archive_name("shop", cluster_id, 1, revision, 0, "b" * 8)


def segment(after: int, restore_id: str = "x") -> str:
    extent = f"r{after + 10:012}-after-{after:012}"
    return f"heroctl-{CLUSTER_ID}-{extent}-g1-{restore_id}-e1-{'c' * 16}.piece"


EXPECTED = ExpectedContents(f"{CLUSTER_ID}-g1-x", 1, snapshot(30), 10, 50)
STORED = {snapshot(10), snapshot(30), *map(segment, (10, 20, 30, 40))}


def list_ranges(seen: ObservedContents) -> list[tuple[int, int]]:
    found = judge_observation(EXPECTED, seen, "verification").found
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
    assert list_ranges(ObservedContents(STORED - deleted, is_complete=True)) == ranges
    assert list_ranges(ObservedContents(STORED - deleted, is_complete=False)) == []
    assert (
        list_ranges(ObservedContents(STORED - deleted, unchecked=deleted, is_complete=True)) == []
    )


def test_expired_and_foreign_objects_are_no_findings() -> None:
    damaged = {segment(10), segment(30, "other"), snapshot(40, "f" * 12)}
    seen = ObservedContents(STORED - {segment(10), segment(20)}, damaged, is_complete=True)
    assert list_ranges(seen) == [(10, 20), (20, 30)]
    assert list_ranges(replace(seen, expired={EXPECTED.timeline: 30})) == []


def test_only_authenticated_objects_disprove_a_finding() -> None:
    known = (
        build_finding(segment(40), 1, "restore test"),
        DamageFinding("segment", None, 1, 30, 50, 1, "verification"),
        DamageFinding("snapshot", None, 1, 0, 30, 1, "verification"),
    )
    expected, unread = replace(EXPECTED, findings=known), {segment(40), snapshot(10)}
    seen = ObservedContents(STORED - unread, unchecked=unread, is_complete=True)
    assert judge_observation(expected, seen, "verification") == Judgement()
    seen = ObservedContents(STORED, is_complete=True)
    assert judge_observation(expected, seen, "verification") == Judgement(disproved=known)
