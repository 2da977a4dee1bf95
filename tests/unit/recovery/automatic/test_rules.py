"""The edges of the rules of automatic recovery. The simulation covers whole histories."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.storage.s3_errors import S3ErrorResponse, classify_error_response
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import (
    Damaged,
    PermissionMissing,
    StorageDenied,
    StorageError,
    StorageUnavailable,
    WrongKey,
)
from heroctl_core.raft.generations.rules import PeerObservation, RuleInputs
from heroctl_core.raft.members.membership import EMPTY
from heroctl_core.raft.network.handshake import Hello, Relation
from heroctl_core.recovery.automatic.destinations import read_destinations
from heroctl_core.recovery.automatic.observations import (
    DestinationReading,
    LatestState,
    SignHistory,
    record_readings,
)
from heroctl_core.recovery.automatic.rules import (
    PeerSurvey,
    RecoveryAction,
    RecoveryInputs,
    decide_recovery,
)
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife, open_sign, seal_sign
from heroctl_core.recovery.facts import Claim, FinalState
from heroctl_core.recovery.planning.confirmation_rules import (
    DestinationListing,
    has_destination_quorum,
)
from tests.harness.in_memory.bucket import VersionedStorage
from tests.harness.in_memory.memory_storage import MemoryStorage

KEY = BackupKey(bytes(32))
SIGN = SignOfLife("abc-g1-r", ("a:1", "b:1"), 1_000_000)
SIGNED = DestinationReading("main", True, b"sealed", SIGN)
FINAL = FinalState(40, has_locks=False, lock_pause_ms=0, intact_epoch=1, lost_until_ms=0)
STOPPED = replace(SIGNED, sign=replace(SIGN, final=FINAL))
WRITE_ONLY = DestinationReading("drop", error=PermissionMissing("drop: access denied"))
LATEST = LatestState(SIGN.timeline, SIGN.time_ms)


def build_hello(name: str) -> Hello:
    return Hello("shop", "", (), f"id-{name}", "nonce", name, f"{name}:1", KEY.key_id, expect=0)


def build_inputs(peer: Hello | None = None) -> RecoveryInputs:
    """Return the inputs of node a, which restores unless something is changed."""
    seen = PeerObservation(peer or build_hello("b"), Relation.BOTH_EMPTY, 0.0)
    situation = RuleInputs(build_hello("a"), (seen,), False, 100.0, False, False, 0.0, EMPTY)
    return RecoveryInputs(PeerSurvey(situation, {"b": "b:1"}), [SIGNED], 90.0, latest=LATEST)


def find_wait(inputs: RecoveryInputs) -> str:
    decision = decide_recovery(inputs)
    assert decision.action is RecoveryAction.WAIT and decision.hold is not None
    return f"{decision.hold.reason}; {decision.hold.hint}"


def test_restore_needs_the_whole_silence() -> None:
    assert decide_recovery(build_inputs()).action is RecoveryAction.RESTORE
    assert "silent for 90 s" in find_wait(replace(build_inputs(), silent_s=89.9))


@pytest.mark.parametrize(
    ("latest", "words"),
    [
        (replace(LATEST, timeline="abc-g2-s"), "the latest backup is of abc-g2-s"),
        (replace(LATEST, time_ms=SIGN.time_ms + 90_001), "after its last sign of life"),
        (replace(LATEST, claims=(Claim("abc-g2-s", 2, "claims/c", "far"),)), "an earlier recovery"),
        (replace(LATEST, possible_loss=("a gap",)), "--allow-older"),
    ],
)
def test_doubtful_state_is_left_to_an_operator(latest: LatestState, words: str) -> None:
    assert words in find_wait(replace(build_inputs(), latest=latest))


def test_backups_that_end_before_the_final_sign_are_left_to_an_operator() -> None:
    inputs = replace(build_inputs(), readings=[STOPPED], latest=replace(LATEST, revision=39))
    assert "stored revision 40, but the backups end at 39" in find_wait(inputs)


def test_final_sign_does_not_skip_the_silence_beside_a_disk_that_may_be_unmounted() -> None:
    inputs = RecoveryInputs(build_inputs().survey, [STOPPED], may_skip_silence=True)
    assert decide_recovery(inputs).action is RecoveryAction.FETCH
    readings = [STOPPED, DestinationReading("disk")]
    assert "silent for 90 s" in find_wait(replace(inputs, readings=readings))


def test_sign_without_a_snapshot_prevents_a_new_cluster() -> None:
    inputs = replace(build_inputs(), readings=[replace(SIGNED, has_snapshot=False)])
    assert "there is no snapshot of it" in find_wait(inputs)


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (WrongKey("another key sealed it"), "restart with the cluster's newest key file"),
        (Damaged("it was modified"), "far: it was modified"),
    ],
)
def test_one_undecryptable_sign_blocks_the_restore(error: WrongKey | Damaged, words: str) -> None:
    far = DestinationReading("far", True, b"other", sign_error=error)
    assert words in find_wait(replace(build_inputs(), readings=[SIGNED, far]))


@pytest.mark.parametrize(
    ("other", "is_suggested"),
    [
        (SIGNED, True),
        (DestinationReading("main"), False),
        (replace(WRITE_ONLY, has_snapshot=True), False),
    ],
)
def test_outage_suggests_a_manual_restore_only_with_a_readable_snapshot(
    other: DestinationReading, is_suggested: bool
) -> None:
    far = DestinationReading("far", error=StorageUnavailable("far: no response", hint="check DNS"))
    wait = find_wait(replace(build_inputs(), readings=[far, other]))
    assert "check DNS" in wait
    assert ("--force-bootstrap" in wait) is is_suggested


@pytest.mark.parametrize(
    ("voters", "is_early", "may_end"),
    [(("a:1",), True, True), (("a:1",), False, False), (SIGN.voters, True, False)],
)
def test_copy_mentions_a_final_sign_only_if_one_can_end_its_wait(
    voters: tuple[str, ...], is_early: bool, may_end: bool
) -> None:
    reading = replace(SIGNED, sign=replace(SIGN, voters=voters))
    inputs = replace(build_inputs(), readings=[reading], is_copy=True, may_be_replacement=is_early)
    assert ("this wait ends if" in find_wait(inputs)) is may_end


def test_half_of_the_old_voters_is_not_enough() -> None:
    reading = replace(SIGNED, sign=replace(SIGN, voters=("a:1", "b:1", "c:1", "d:1")))
    assert "other machines" in find_wait(replace(build_inputs(), readings=[reading]))


def test_peer_that_is_being_restored_or_has_left_a_cluster_blocks_the_restore() -> None:
    peer = build_hello("b")
    assert "peer b is the one" in find_wait(build_inputs(replace(peer, suspended=True)))
    assert "has left its cluster" in find_wait(build_inputs(replace(peer, left=(("m", "r"),))))


def test_manual_restore_is_suggested_only_when_a_peer_is_overdue() -> None:
    inputs = build_inputs()
    starting = replace(inputs, survey=replace(inputs.survey, peers={"b": "b:1", "c": "c:1"}))
    restoring = build_inputs(replace(build_hello("b"), member_id="0"))
    for waiting, due_s in ((starting, 90.0), (restoring, 300.0)):
        assert "--force-bootstrap" not in find_wait(replace(waiting, silent_s=due_s - 1))
        assert "--force-bootstrap" in find_wait(replace(waiting, silent_s=due_s))


def test_peer_without_recover_is_never_the_one_that_restores() -> None:
    peer = replace(build_hello("b"), member_id="0", expect=2)
    assert decide_recovery(build_inputs(peer)).action is RecoveryAction.RESTORE


def test_deleted_snapshots_hold_only_without_a_current_one() -> None:
    emptied = DestinationReading("far", has_only_deleted_snapshots=True)
    assert "at far were deleted" in find_wait(replace(build_inputs(), readings=[emptied]))
    inputs = replace(build_inputs(), readings=[emptied, SIGNED])
    assert decide_recovery(inputs).action is RecoveryAction.RESTORE


def test_only_a_write_only_destination_is_skipped() -> None:
    inputs = replace(build_inputs(), readings=[WRITE_ONLY, SIGNED])
    assert decide_recovery(inputs).action is RecoveryAction.RESTORE
    assert "needs read access" in find_wait(replace(inputs, readings=[WRITE_ONLY]))
    expired = DestinationReading("far", error=StorageDenied("far: the key has expired"))
    assert "far cannot be read" in find_wait(replace(inputs, readings=[expired, SIGNED]))


def test_skipped_destination_does_not_prevent_the_confirmation() -> None:
    skipped = DestinationListing("drop", is_offsite=True, problem="denied", is_skipped=True)
    assert has_destination_quorum([skipped, DestinationListing("main")])
    assert not has_destination_quorum([skipped])


def test_snapshots_that_can_only_be_listed_prevent_a_new_cluster() -> None:
    snapshots = MemoryStorage("drop")
    snapshots.put_bytes(build_archive_name("shop", "a" * 32, 1, 5, 10**12, "0" * 8), b"")
    claims = MemoryStorage("drop")
    claims.failures["get"] = PermissionMissing("drop: access denied")
    claims.failures["list"] = PermissionMissing("drop: access denied")
    empty = Location(MemoryStorage("new"), claims=MemoryStorage("new"))
    locations = [Location(snapshots, claims=claims), empty]
    readings = read_destinations(locations, "shop", [KEY])
    assert "do not name their machines" in find_wait(replace(build_inputs(), readings=readings))
    readings = read_destinations(locations, "other", [KEY])
    assert (
        decide_recovery(replace(build_inputs(), readings=readings)).action is RecoveryAction.FOUND
    )


def read_inputs(snapshots: MemoryStorage, cluster: str = "shop") -> RecoveryInputs:
    location = Location(snapshots, claims=MemoryStorage(snapshots.name))
    return replace(build_inputs(), readings=read_destinations([location], cluster, [KEY]))


def test_unrelated_file_allows_a_new_cluster() -> None:
    snapshots = MemoryStorage("main")
    snapshots.put_bytes("notes.txt", b"")
    assert decide_recovery(read_inputs(snapshots)).action is RecoveryAction.FOUND


def test_outage_of_the_version_listing_does_not_hide_a_current_snapshot() -> None:
    snapshots = MemoryStorage("main")
    snapshots.put_bytes(build_archive_name("shop", "a" * 32, 1, 5, 10**12, "0" * 8), b"")
    snapshots.failures["list_versions"] = StorageUnavailable("main: no response")
    assert read_inputs(snapshots).readings == [DestinationReading("main", has_snapshot=True)]


def test_write_only_destination_does_not_need_its_version_listing() -> None:
    snapshots = MemoryStorage("drop")
    snapshots.failures["list"] = PermissionMissing("drop: access denied")
    snapshots.failures["list_versions"] = StorageUnavailable("drop: no response")
    [reading] = read_inputs(snapshots).readings
    assert reading.is_write_only


def test_deleted_snapshot_holds_only_its_cluster_even_if_it_is_unreadable() -> None:
    snapshots = VersionedStorage("main")
    name = build_archive_name("shop", "a" * 32, 1, 5, 10**12, "0" * 8)
    snapshots.put_bytes(name, b"")
    snapshots.hide(name)
    wait = find_wait(read_inputs(snapshots))
    assert "at main were deleted" in wait
    assert "s3:GetObjectVersion" in wait
    assert decide_recovery(read_inputs(snapshots, "other")).action is RecoveryAction.FOUND


@pytest.mark.parametrize(
    "error",
    [
        StorageUnavailable("main: no response"),
        classify_error_response(
            "main", "s3://main/", "list_object_versions", S3ErrorResponse(400, "ExpiredToken")
        ).error,
    ],
)
def test_outage_of_the_version_listing_prevents_a_new_cluster(error: StorageError) -> None:
    snapshots = MemoryStorage("main")
    snapshots.failures["list_versions"] = error
    assert "main cannot be read" in find_wait(read_inputs(snapshots))


@pytest.mark.parametrize("error", [PermissionMissing, StorageDenied, StorageError])
def test_refused_version_listing_allows_a_new_cluster(error: type[StorageError]) -> None:
    snapshots = MemoryStorage("main")
    snapshots.failures["list_versions"] = error("main: refused")
    assert decide_recovery(read_inputs(snapshots)).action is RecoveryAction.FOUND


def test_denied_sign_counts_as_missing_only_if_a_listing_proves_it() -> None:
    claims = MemoryStorage("main")
    claims.failures["get"] = PermissionMissing("main: access denied")
    location = Location(MemoryStorage("main"), claims=claims)
    assert read_destinations([location], "shop", [KEY]) == [DestinationReading("main")]
    claims.put_bytes("heroctl-shop.alive", b"sealed")
    assert read_destinations([location], "shop", [KEY])[0].is_write_only


def test_time_without_readings_is_not_silence() -> None:
    history = record_readings(SignHistory(), [SIGNED], 0.0)
    assert record_readings(history, [SIGNED], 5.0).silent_s == 5.0
    assert record_readings(history, [SIGNED], 600.0).silent_s == 15.0


def test_change_during_an_outage_is_noticed() -> None:
    history = record_readings(SignHistory(), [SIGNED], 0.0)
    history = record_readings(history, [DestinationReading("main", error=StorageDenied("no"))], 5.0)
    assert record_readings(history, [replace(SIGNED, sealed=b"new")], 10.0).has_changed


def test_disk_that_is_mounted_late_is_not_a_running_cluster() -> None:
    history = record_readings(SignHistory(), [SIGNED, DestinationReading("disk")], 0.0)
    assert not record_readings(history, [SIGNED, replace(SIGNED, name="disk")], 5.0).has_changed


def test_sign_on_a_late_disk_counts_as_a_change_only_when_it_is_renewed() -> None:
    """A node encrypts its sign separately for each destination, so the bytes differ."""
    history = SignHistory()
    for now_s in (0.0, 5.0):
        history = record_readings(history, [SIGNED, DestinationReading("disk")], now_s)
    mounted = replace(SIGNED, name="disk", sealed=b"old")
    history = record_readings(history, [SIGNED, mounted], 10.0)
    assert (history.has_changed, history.silent_s) == (False, 0.0)
    assert record_readings(history, [SIGNED, replace(mounted, sealed=b"new")], 15.0).has_changed


@pytest.mark.parametrize("sign", [replace(SIGN, time_ms=SIGN.time_ms + 90_001), None])
def test_newer_or_unknown_sign_on_a_late_disk_counts_as_a_change(sign: SignOfLife | None) -> None:
    """A running cluster may be unable to renew its sign at the other destination."""
    history = record_readings(SignHistory(), [SIGNED, DestinationReading("disk")], 0.0)
    mounted = DestinationReading("disk", True, b"new", sign)
    assert record_readings(history, [SIGNED, mounted], 5.0).has_changed


def test_sign_is_bound_to_its_key_and_cluster() -> None:
    sealed = seal_sign(SIGN, "shop", KEY)
    assert open_sign(sealed, "shop", [KEY]) == SIGN
    assert b"a:1" not in sealed
    with pytest.raises(WrongKey):
        open_sign(sealed, "shop", [BackupKey(b"x" * 32)])
    with pytest.raises(Damaged):
        open_sign(sealed, "staging", [KEY])
