"""Tests for following a chain of change segments from a snapshot to a target."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from heroctl_core.backup.naming.names import SegmentName, parse_segment_name
from heroctl_core.errors import ArchiveError, RecoveryError
from heroctl_core.recovery.source.chain import (
    RecoveryTarget,
    ReplayOutcome,
    ReplayState,
    apply_segments,
)
from heroctl_core.snapshot.change_segment import ChangeSegment, decode_segment
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster


def names_of(files: Mapping[str, bytes]) -> dict[str, SegmentName]:
    return {name: parsed for name in files if (parsed := parse_segment_name(name))}


def follow_chain(
    state: ReplayState, files: Mapping[str, bytes], target: RecoveryTarget | None = None
) -> ReplayOutcome:
    """Follow the segments as a restore does, treating unreadable ones as missing."""

    def load(name: str) -> ChangeSegment | None:
        try:
            return decode_segment(files[name], [KEY])
        except ArchiveError:
            return None

    return apply_segments(state, names_of(files), load, target or RecoveryTarget())


@pytest.fixture
def cluster() -> ChangingCluster:
    """Return a cluster with rows of every kind."""
    changing = ChangingCluster()
    changing.apply_random_changes(100)
    changing.store_segment()
    return changing


def store_segments(cluster: ChangingCluster, count: int) -> list[str]:
    """Store more segments and return their names."""
    names = []
    for _ in range(count):
        cluster.apply_random_changes(10)
        names.append(cluster.store_segment())
    return names


def is_like(state: ReplayState, cluster: ChangingCluster) -> bool:
    return state.fingerprints() == cluster.state().fingerprints()


def test_segments_lead_to_the_newest_state(cluster: ChangingCluster) -> None:
    cluster.apply_random_changes(5)
    state = cluster.state()
    store_segments(cluster, 10)
    assert follow_chain(state, cluster.files) == ReplayOutcome(10, 0, 0)
    assert is_like(state, cluster)
    assert state.now.revision == cluster.machine.revision
    assert state.now.audit_head == cluster.machine.audit.head()


def test_missing_segment_is_a_gap(cluster: ChangingCluster) -> None:
    state = cluster.state()
    names = store_segments(cluster, 5)
    end = names_of(cluster.files)[names[1]].revision
    del cluster.files[names[2]]
    assert follow_chain(state, cluster.files) == ReplayOutcome(2, 0, cluster.machine.revision)
    assert state.now.revision == end


def test_truncated_segment_counts_as_missing(cluster: ChangingCluster) -> None:
    state = cluster.state()
    last = store_segments(cluster, 2)[-1]
    cluster.files[last] = cluster.files[last][:-1]
    assert follow_chain(state, cluster.files) == ReplayOutcome(1, 0, cluster.machine.revision)


def test_wider_segment_fills_a_gap(cluster: ChangingCluster) -> None:
    state = cluster.state()
    start = cluster.machine.revision
    names = store_segments(cluster, 4)
    cluster.store_segment(after=start + 3)
    del cluster.files[names[1]]
    assert follow_chain(state, cluster.files).behind_gap == 0
    assert is_like(state, cluster)


def test_duplicate_and_overlapping_segments_are_harmless(cluster: ChangingCluster) -> None:
    state = cluster.state()
    start = cluster.machine.revision
    for part in range(5):
        cluster.apply_random_changes(8)
        cluster.store_segment()
        cluster.store_segment(after=max(start, cluster.machine.revision - 12))
        cluster.store_segment(after=start + part)
    assert follow_chain(state, cluster.files).foreign == 0
    assert is_like(state, cluster)


def test_swapped_segments_are_not_applied(cluster: ChangingCluster) -> None:
    state = cluster.state()
    names = store_segments(cluster, 4)
    files = cluster.files
    files[names[1]], files[names[2]] = files[names[2]], files[names[1]]
    follow_chain(state, files)
    assert state.now.revision == names_of(files)[names[0]].revision


def test_segments_of_an_earlier_diverged_clone_are_skipped(
    cluster: ChangingCluster,
) -> None:
    clone = cluster.copy(1)
    for each in (cluster, clone):
        each.apply_random_changes(20)
    state = cluster.state()
    store_segments(cluster, 5)
    store_segments(clone, 9)
    found = follow_chain(state, {**cluster.files, **clone.files})
    assert found.applied == 5
    assert found.foreign > 0
    assert found.behind_gap == 0
    assert is_like(state, cluster)


@pytest.mark.parametrize(
    "target", [RecoveryTarget(), RecoveryTarget(before=10**9), RecoveryTarget(until_ms=10**15)]
)
def test_two_histories_are_refused_and_named(
    cluster: ChangingCluster, target: RecoveryTarget
) -> None:
    state = cluster.state()
    clone = cluster.copy(1)
    revision = state.now.revision
    ours = store_segments(cluster, 3)[0]
    theirs = store_segments(clone, 3)[0]
    with pytest.raises(RecoveryError, match=f"after revision {revision}") as refused:
        follow_chain(state, {**cluster.files, **clone.files}, target)
    assert ours in refused.value.message
    assert theirs in refused.value.message


def test_clone_segment_with_the_same_revisions_is_detected(
    cluster: ChangingCluster,
) -> None:
    state = cluster.state()
    clone = cluster.copy(1)
    while cluster.machine.revision < state.now.revision + 5:
        cluster.apply_random_changes()
    while clone.machine.revision < cluster.machine.revision:
        clone.apply_random_changes()
    cluster.store_segment()
    clone.store_segment()
    with pytest.raises(RecoveryError, match="two histories") as refusal:
        follow_chain(state, {**cluster.files, **clone.files})
    hint = str(refusal.value.hint)
    assert hint.index("rolled back") < hint.index("out of changes/") < hint.index("--before")


def test_target_before_the_divergence_is_unambiguous(cluster: ChangingCluster) -> None:
    state = cluster.state()
    cluster.apply_random_changes(10)
    clone = cluster.copy(1)
    wanted = cluster.machine.revision
    fingerprints = cluster.state().fingerprints()
    store_segments(cluster, 3)
    store_segments(clone, 3)
    files = {**cluster.files, **clone.files}
    assert follow_chain(state, files, RecoveryTarget(before=wanted + 1)).behind_gap == 0
    assert state.now.revision == wanted
    assert state.fingerprints() == fingerprints
    with pytest.raises(RecoveryError, match="two histories"):
        follow_chain(state, files, RecoveryTarget(before=wanted + 8))


def test_target_after_a_gap_is_not_reached(cluster: ChangingCluster) -> None:
    state = cluster.state()
    names = store_segments(cluster, 5)
    del cluster.files[names[2]]
    wanted = RecoveryTarget(before=cluster.machine.revision)
    assert follow_chain(state, cluster.files, wanted).behind_gap == cluster.machine.revision


def test_target_before_a_gap_is_reached(cluster: ChangingCluster) -> None:
    state = cluster.state()
    names = store_segments(cluster, 5)
    del cluster.files[names[3]]
    end = names_of(cluster.files)[names[2]].revision
    assert follow_chain(state, cluster.files, RecoveryTarget(before=end + 1)).behind_gap == 0
    assert state.now.revision == end
