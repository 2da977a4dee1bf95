"""Pieces lead from a snapshot to a target; those that do not fit are taken back."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from heroctl_core.backup.names import SegmentName, parse_segment_name
from heroctl_core.errors import ArchiveError, RecoveryError
from heroctl_core.recovery.chain import RecoveryTarget, ReplayOutcome, ReplayState, apply_segments
from heroctl_core.snapshot.change_segment import ChangeSegment, decode_segment
from tests.harness.changing_cluster import KEY, ChangingCluster


def names_of(files: Mapping[str, bytes]) -> dict[str, SegmentName]:
    return {name: says for name in files if (says := parse_segment_name(name))}


def followed(
    state: ReplayState, files: Mapping[str, bytes], target: RecoveryTarget | None = None
) -> ReplayOutcome:
    """As a restore does it; what cannot be read is missing."""

    def load(name: str) -> ChangeSegment | None:
        try:
            return decode_segment(files[name], [KEY])
        except ArchiveError:
            return None

    return apply_segments(state, names_of(files), load, target or RecoveryTarget())


@pytest.fixture
def cluster() -> ChangingCluster:
    """One that has changed, so that a snapshot of it has something of everything."""
    made = ChangingCluster()
    made.apply_random_changes(100)
    made.store_segment()
    return made


def stored(cluster: ChangingCluster, pieces: int) -> list[str]:
    """The names of so many pieces more."""
    names = []
    for _ in range(pieces):
        cluster.apply_random_changes(10)
        names.append(cluster.store_segment())
    return names


def is_like(state: ReplayState, cluster: ChangingCluster) -> bool:
    return state.fingerprints() == cluster.state().fingerprints()


def test_all_pieces_lead_to_the_newest_state(cluster: ChangingCluster) -> None:
    """Those from before the snapshot are not even looked at."""
    cluster.apply_random_changes(5)
    state = cluster.state()
    stored(cluster, 10)
    assert followed(state, cluster.files) == ReplayOutcome(10, 0, 0)
    assert is_like(state, cluster)
    assert state.now.revision == cluster.machine.revision
    assert state.now.audit_head == cluster.machine.audit.head()


def test_a_missing_piece_is_a_hole(cluster: ChangingCluster) -> None:
    """The state before it is reached, and how far the changes behind it go is told."""
    state = cluster.state()
    names = stored(cluster, 5)
    end = names_of(cluster.files)[names[1]].revision
    del cluster.files[names[2]]
    assert followed(state, cluster.files) == ReplayOutcome(2, 0, cluster.machine.revision)
    assert state.now.revision == end


def test_a_torn_piece_is_like_a_missing_one(cluster: ChangingCluster) -> None:
    """Also when it is the last, behind which nothing is."""
    state = cluster.state()
    last = stored(cluster, 2)[-1]
    cluster.files[last] = cluster.files[last][:-1]
    assert followed(state, cluster.files) == ReplayOutcome(1, 0, cluster.machine.revision)


def test_a_piece_that_covers_more_fills_the_hole(cluster: ChangingCluster) -> None:
    """A new leader goes on from what was last on record, which may be long ago."""
    state, start = cluster.state(), cluster.machine.revision
    names = stored(cluster, 4)
    cluster.store_segment(after=start + 3)
    del cluster.files[names[1]]
    assert followed(state, cluster.files).behind_hole == 0
    assert is_like(state, cluster)


def test_doubled_and_overlapping_pieces_do_no_harm(cluster: ChangingCluster) -> None:
    """The same changes, sealed anew, and others that begin or end within them."""
    state, start = cluster.state(), cluster.machine.revision
    for part in range(5):
        cluster.apply_random_changes(8)
        cluster.store_segment()
        cluster.store_segment(after=max(start, cluster.machine.revision - 12))
        cluster.store_segment(after=start + part)
    assert followed(state, cluster.files).foreign == 0
    assert is_like(state, cluster)


def test_swapped_pieces_are_taken_back(cluster: ChangingCluster) -> None:
    """Two files under each other's names: the revisions inside count, and nothing fits."""
    state = cluster.state()
    names = stored(cluster, 4)
    files = cluster.files
    files[names[1]], files[names[2]] = files[names[2]], files[names[1]]
    followed(state, files)
    assert state.now.revision == names_of(files)[names[0]].revision


def test_pieces_of_a_copy_that_parted_before_the_snapshot_are_left_out(
    cluster: ChangingCluster,
) -> None:
    """They have the revisions that come next, and another state."""
    clone = cluster.copy(1)
    for each in (cluster, clone):
        each.apply_random_changes(20)
    state = cluster.state()
    stored(cluster, 5)
    stored(clone, 9)
    found = followed(state, {**cluster.files, **clone.files})
    assert found.pieces == 5
    assert found.foreign > 0
    assert found.behind_hole == 0
    assert is_like(state, cluster)


@pytest.mark.parametrize(
    "target", [RecoveryTarget(), RecoveryTarget(before=10**9), RecoveryTarget(until_ms=10**15)]
)
def test_two_histories_are_refused_and_named(
    cluster: ChangingCluster, target: RecoveryTarget
) -> None:
    """Nobody here knows whether the original or its copy is meant."""
    state, clone = cluster.state(), cluster.copy(1)
    revision = state.now.revision
    ours, theirs = stored(cluster, 3)[0], stored(clone, 3)[0]
    with pytest.raises(RecoveryError, match=f"after revision {revision}") as refused:
        followed(state, {**cluster.files, **clone.files}, target)
    assert ours in refused.value.message
    assert theirs in refused.value.message


def test_a_copy_that_wrote_one_piece_of_the_same_revisions_is_noticed(
    cluster: ChangingCluster,
) -> None:
    """Names that differ in their digest only are the hardest case."""
    state, clone = cluster.state(), cluster.copy(1)
    while cluster.machine.revision < state.now.revision + 5:
        cluster.apply_random_changes()
    while clone.machine.revision < cluster.machine.revision:
        clone.apply_random_changes()
    cluster.store_segment()
    clone.store_segment()
    with pytest.raises(RecoveryError, match="two histories"):
        followed(state, {**cluster.files, **clone.files})


def test_a_target_from_before_the_copy_is_no_question(cluster: ChangingCluster) -> None:
    """Up to there both histories are one."""
    state = cluster.state()
    cluster.apply_random_changes(10)
    clone, wanted = cluster.copy(1), cluster.machine.revision
    prints = cluster.state().fingerprints()
    stored(cluster, 3)
    stored(clone, 3)
    files = {**cluster.files, **clone.files}
    assert followed(state, files, RecoveryTarget(before=wanted + 1)).behind_hole == 0
    assert state.now.revision == wanted
    assert state.fingerprints() == prints
    with pytest.raises(RecoveryError, match="two histories"):
        followed(state, files, RecoveryTarget(before=wanted + 8))


def test_a_target_behind_a_hole_is_not_reached(cluster: ChangingCluster) -> None:
    """Who asked for it learns from this how near it is."""
    state = cluster.state()
    names = stored(cluster, 5)
    del cluster.files[names[2]]
    wanted = RecoveryTarget(before=cluster.machine.revision)
    assert followed(state, cluster.files, wanted).behind_hole == cluster.machine.revision


def test_a_target_before_a_hole_is_reached(cluster: ChangingCluster) -> None:
    """What is missing later is of no interest."""
    state = cluster.state()
    names = stored(cluster, 5)
    del cluster.files[names[3]]
    end = names_of(cluster.files)[names[2]].revision
    assert followed(state, cluster.files, RecoveryTarget(before=end + 1)).behind_hole == 0
    assert state.now.revision == end
