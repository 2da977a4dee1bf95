"""Tests for the decision whether a restored timeline may be confirmed, and for its claims."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from dataclasses import replace
from itertools import combinations, product
from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.storage import watchdog
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.clock import rfc3339
from heroctl_core.config.model import Storage
from heroctl_core.errors import RecoveryError, StorageDenied
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import EMPTY
from heroctl_core.recovery.applying.confirmation import (
    ConfirmationAttempt,
    open_claim_destination,
    read_restored_timeline,
)
from heroctl_core.recovery.applying.former_generations import write_seen_revisions
from heroctl_core.recovery.facts import Claim, StoredEnds, TimelineEnd
from heroctl_core.recovery.planning.confirmation_rules import (
    DestinationListing,
    RestoredTimeline,
    find_objection,
    find_open_claims,
    has_destination_quorum,
    is_other_cluster_running,
)
from heroctl_core.recovery.source.claims import list_claims

RESTORED_MS = 1_800_000_000_000
CLUSTER_ID = "c" * 32
OWN = RestoredTimeline("prod", CLUSTER_ID, ((1, "a"), (3, "b")), RESTORED_MS, {})
RIVAL = replace(OWN, lineage=((1, "a"), (3, "r")))
LATE = TimelineEnd(1, 50, RESTORED_MS + 5000, OWN.ancestry[0], "far")


def build_end(generation: int, restore_id: str) -> TimelineEnd:
    return TimelineEnd(generation, 40, 0, f"{'c' * 12}-g{generation}-{restore_id}", "far")


def build_claim(end: TimelineEnd) -> Claim:
    return Claim(end.timeline, end.generation, "claims/x", "far")


def object_to(*found: TimelineEnd | Claim, own: RestoredTimeline = OWN) -> str:
    ends = tuple(entry for entry in found if isinstance(entry, TimelineEnd))
    claims = tuple(entry for entry in found if isinstance(entry, Claim))
    objection = find_objection(
        own, [DestinationListing("far", True, ends, claims)], is_attended=True
    )
    return "" if objection is None else f"{objection.message}; {objection.hint}"


def open_attempt(
    own: RestoredTimeline, *paths: Path, is_attended: bool = False
) -> ConfirmationAttempt:
    destinations = [open_claim_destination(Storage("local", p.name, path=p)) for p in paths]
    return ConfirmationAttempt(own, destinations, [], is_attended=is_attended)


def test_only_later_backups_of_an_earlier_generation_refuse() -> None:
    harmless = (replace(LATE, time_ms=RESTORED_MS - 1), build_end(3, "b"))
    assert not object_to(*harmless)
    assert "-g1-a stored revision 50 at far" in object_to(*harmless, LATE)


@pytest.mark.parametrize("found", [LATE, build_claim(build_end(4, "c"))])
def test_embedded_node_is_told_to_start_its_program(found: TimelineEnd | Claim) -> None:
    assert "heroctl join" in object_to(found)
    objection = object_to(found, own=replace(OWN, is_from_arguments=True))
    assert "heroctl join" not in objection
    assert "start the program" in objection


def test_only_a_backup_of_a_rival_since_the_restore_proves_that_another_cluster_runs() -> None:
    def is_running(*ends: TimelineEnd) -> bool:
        claims = (build_claim(build_end(3, "r")),)
        return is_other_cluster_running(OWN, [DestinationListing("far", True, ends, claims)])

    assert not is_running(build_end(3, "r"), replace(LATE, timeline=OWN.ancestry[-1]))
    assert not is_running(LATE)  # The destroyed cluster's last upload, or its clock was ahead.
    assert is_running(replace(build_end(3, "r"), time_ms=LATE.time_ms))


def test_backup_that_the_restore_saw_does_not_refuse_despite_a_fast_clock(tmp_path: Path) -> None:
    lineage = (Generation(1, "a"), Generation(3, "b"))
    header = Header(CLUSTER_ID, "prod", lineage, EMPTY, "restore", rfc3339(RESTORED_MS))
    write_seen_revisions(tmp_path, StoredEnds((LATE,)))
    own = read_restored_timeline(header, tmp_path)
    assert not object_to(LATE, own=own)
    assert "stored revision 51" in object_to(replace(LATE, revision=51), own=own)


@pytest.mark.parametrize("generation", [3, 4])
def test_backups_of_another_recovery_refuse_without_a_claim_at_any_time(generation: int) -> None:
    assert "recovered twice" in object_to(build_end(generation, "r"))


def test_recovery_whose_first_uploads_the_restore_saw_in_part_refuses() -> None:
    parent = build_end(2, "p")
    own = replace(OWN, lineage=((2, "p"), (3, "b")), seen={parent.timeline: parent.revision})
    assert not object_to(build_claim(parent), parent, own=own)
    assert "recovered twice" in object_to(
        build_claim(parent), replace(parent, revision=41), own=own
    )


def test_second_disaster_with_missed_writes_names_a_way_to_keep_this_node() -> None:
    parent = build_end(2, "p")
    rival = build_end(3, "r")
    own = replace(OWN, lineage=((2, "p"), (3, "b")), seen={parent.timeline: parent.revision - 1})
    assert "delete claims/x at every destination" in object_to(build_claim(parent), parent, own=own)
    assert not object_to(parent, own=own)
    assert "claims/" not in object_to(build_claim(rival), rival, own=own)


def test_claim_refuses_until_its_recovery_is_known_to_be_decided() -> None:
    earlier = build_end(2, "e")
    winner = build_end(2, "w")
    assert "delete claims/x at far" in object_to(build_claim(earlier), build_end(1, "a"))
    assert "has claimed" in object_to(build_claim(earlier), earlier)  # The restore did not see it.
    for stored in (earlier, winner):
        after_second_disaster = replace(OWN, seen={stored.timeline: stored.revision})
        assert not object_to(build_claim(earlier), stored, own=after_second_disaster)
    repeated_in_place = replace(OWN, lineage=((1, "a"), (2, "e"), (3, "b")))
    assert not object_to(build_claim(earlier), own=repeated_in_place)
    assert not object_to(
        build_claim(earlier), winner, own=replace(OWN, lineage=((2, "w"), (3, "b")))
    )


@pytest.mark.parametrize(
    "offsite", [kinds for n in (1, 2, 3, 4) for kinds in product((0, 1), repeat=n)]
)
def test_any_two_destination_quorums_overlap(offsite: tuple[int, ...]) -> None:
    def is_quorum(checked: tuple[int, ...]) -> bool:
        return has_destination_quorum(
            [
                DestinationListing(str(i), bool(is_offsite), problem=None if checked[i] else "down")
                for i, is_offsite in enumerate(offsite)
            ]
        )

    quorums = list(filter(is_quorum, product((0, 1), repeat=len(offsite))))
    assert all(any(map(min, one, other)) for one, other in product(quorums, quorums))
    assert is_quorum(offsite) == any(offsite)  # The loss of the site does not prevent it.


@pytest.mark.slow
@pytest.mark.parametrize("first_steps", list(combinations(range(8), 4)))
def test_two_recoveries_never_both_confirm(tmp_path: Path, first_steps: tuple[int, ...]) -> None:
    confirmed = []

    def run_attempt(own: RestoredTimeline) -> Iterator[object]:
        attempt = open_attempt(own, tmp_path)
        try:
            yield attempt.check()
            yield attempt.publish()
            yield attempt.check()
            confirmed.append(own)
        except RecoveryError:
            yield None
            attempt.withdraw()

    first = run_attempt(OWN)
    second = run_attempt(RIVAL)
    for step in range(8):
        next(first if step in first_steps else second, None)
    assert len(confirmed) <= 1
    for own in (OWN, RIVAL):  # After both have withdrawn, the first retry succeeds.
        list(run_attempt(own))
    assert len({own.lineage for own in confirmed}) == 1


def test_claim_left_by_a_crash_refuses_only_other_recoveries_of_that_cluster(
    tmp_path: Path,
) -> None:
    open_attempt(OWN, tmp_path).publish()
    others = replace(RIVAL, cluster_name="prod-2"), replace(RIVAL, cluster_id="d" * 32)
    for own in (OWN, *others):
        assert open_attempt(own, tmp_path).check() == []
    with pytest.raises(RecoveryError, match="has claimed") as refusal:
        open_attempt(RIVAL, tmp_path).check()
    (tmp_path / str(refusal.value.hint).split()[-3]).unlink()
    assert open_attempt(RIVAL, tmp_path).check() == []


def test_unreadable_snapshot_of_the_same_generation_refuses(tmp_path: Path) -> None:
    (tmp_path / build_archive_name("prod", "d" * 32, 3, 9, 0, "0" * 8)).touch()
    assert open_attempt(OWN, tmp_path).check() == []
    (tmp_path / build_archive_name("prod", CLUSTER_ID, 3, 9, 0, "0" * 8)).touch()
    with pytest.raises(RecoveryError, match="recovered twice"):
        open_attempt(OWN, tmp_path).check()


def test_only_an_operator_confirms_without_a_destination(tmp_path: Path) -> None:
    with pytest.raises(RecoveryError, match="cannot be ruled out: lost was not"):
        open_attempt(OWN, tmp_path / "lost").check()
    assert len(open_attempt(OWN, tmp_path / "lost", is_attended=True).check()) == 1


def test_destination_that_did_not_take_the_claim_is_unchecked(tmp_path: Path) -> None:
    attempt = open_attempt(OWN, tmp_path)
    (tmp_path / "claims").touch()
    attempt.publish()
    (tmp_path / "claims").unlink()
    with pytest.raises(RecoveryError, match="cannot be ruled out"):
        attempt.check()


def test_silent_destination_is_unchecked_after_one_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    end = threading.Event()
    requests = []

    def hang(*request: object) -> Iterator[ListedObject]:
        requests.append(request)
        end.wait()
        return iter(())

    monkeypatch.setattr(watchdog, "SILENCE_LIMIT_S", 0.01)
    monkeypatch.setattr(DirectoryStorage, "list", hang)
    with pytest.raises(RecoveryError, match=r"cannot be ruled out: .* no response"):
        open_attempt(OWN, tmp_path).check()
    end.set()
    assert len(requests) <= 1


def restore_after_rival(destination: Path) -> RestoredTimeline:
    """Leave the claim of RIVAL, and return a timeline whose plan has named it."""
    open_attempt(RIVAL, destination).publish()
    paths = (f"claims/{path.name}" for path in destination.glob("claims/*"))
    return replace(OWN, named_claims=frozenset(paths))


def deny(*_: object) -> None:
    raise StorageDenied("the bucket is locked")


def test_plan_names_only_the_claims_that_would_refuse() -> None:
    settled = build_end(2, "s")
    parent = build_end(3, "p")
    discarded = build_end(3, "d")
    foreign = replace(discarded, timeline=f"{'d' * 12}-g9-f", generation=9)
    claims = tuple(map(build_claim, (settled, parent, discarded, foreign)))
    stored = StoredEnds((build_end(2, "w"), foreign), claims=claims)
    assert find_open_claims(stored, CLUSTER_ID, ((3, "p"),)) == (build_claim(discarded),)


def test_only_an_operator_overrides_and_only_a_named_claim(tmp_path: Path) -> None:
    own = restore_after_rival(tmp_path)
    assert open_attempt(own, tmp_path, is_attended=True).check() == []
    with pytest.raises(RecoveryError, match="has claimed") as refusal:
        open_attempt(own, tmp_path).check()
    assert "cluster resume --others-destroyed" in str(refusal.value.hint)
    open_attempt(RIVAL, tmp_path).publish()
    with pytest.raises(RecoveryError, match="has claimed") as refusal:
        open_attempt(own, tmp_path, is_attended=True).check()
    assert "snapshot restore --latest" in str(refusal.value.hint)


def test_named_claim_lapses_only_if_both_recoveries_are_automatic() -> None:
    def may_confirm(own: RestoredTimeline, claim: Claim) -> bool:
        listing = DestinationListing("far", claims=(claim,))
        return find_objection(own, [listing], is_attended=False) is None

    claim = replace(build_claim(build_end(2, "e")), is_automatic=True)
    own = replace(OWN, named_claims=frozenset({claim.path}), is_automatic_and_sole=True)
    assert may_confirm(own, claim)
    assert not may_confirm(own, replace(claim, is_automatic=False))
    assert not may_confirm(replace(own, is_automatic_and_sole=False), claim)
    assert not may_confirm(replace(own, named_claims=frozenset()), claim)


@pytest.mark.parametrize(
    ("is_sole", "is_attended", "is_automatic"),
    [(True, False, True), (True, True, False), (False, False, False)],
)
def test_only_an_unattended_sole_node_stores_a_claim_that_can_lapse(
    tmp_path: Path, is_sole: bool, is_attended: bool, is_automatic: bool
) -> None:
    own = replace(OWN, is_automatic_and_sole=is_sole)
    open_attempt(own, tmp_path, is_attended=is_attended).publish()
    destination = open_claim_destination(Storage("local", "far", path=tmp_path))
    [claim] = list_claims(destination.claims, "prod")
    assert claim.is_automatic is is_automatic


def test_only_an_unattended_attempt_with_named_claims_relies_on_their_lapse() -> None:
    sole = replace(OWN, is_automatic_and_sole=True)
    named = replace(sole, named_claims=frozenset({"claims/x"}))
    assert open_attempt(named).find_parent_of_lapsed_claims() == OWN.ancestry[0]
    assert open_attempt(named, is_attended=True).find_parent_of_lapsed_claims() is None
    assert open_attempt(sole).find_parent_of_lapsed_claims() is None


def test_claim_with_backups_is_not_overridden() -> None:
    earlier = build_end(2, "e")
    own = replace(OWN, named_claims=frozenset({"claims/x"}))
    assert not object_to(build_claim(earlier), own=own)
    assert "has claimed" in object_to(build_claim(earlier), earlier, own=own)


def test_override_must_be_stored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    attempt = open_attempt(restore_after_rival(tmp_path), tmp_path, is_attended=True)
    monkeypatch.setattr(DirectoryStorage, "put_bytes", deny)
    attempt.check()
    attempt.publish()
    with pytest.raises(RecoveryError, match="has claimed") as refusal:
        attempt.check()
    assert "restore access" in str(refusal.value.hint)


@pytest.mark.slow
@pytest.mark.parametrize("is_locked", [False, True])
@pytest.mark.parametrize("first_steps", list(combinations(range(6), 3)))
def test_override_and_resume_never_both_succeed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first_steps: tuple[int, ...], is_locked: bool
) -> None:
    own = restore_after_rival(tmp_path)
    winners = []
    if is_locked:
        monkeypatch.setattr(DirectoryStorage, "delete", deny)

    def run_attempt(timeline: RestoredTimeline) -> Iterator[object]:
        attempt = open_attempt(timeline, tmp_path, is_attended=True)
        check = attempt.check if timeline is own else attempt.check_not_overridden
        try:
            yield check()
            yield attempt.publish()
            check()
            winners.append(timeline)
        except RecoveryError:
            attempt.withdraw()

    overriding = run_attempt(own)
    resuming = run_attempt(RIVAL)
    for step in range(6):
        next(overriding if step in first_steps else resuming, None)
    assert len(winners) <= 1
    assert winners or (is_locked and first_steps not in ((0, 1, 2), (3, 4, 5)))


def test_unseen_backup_refuses_only_if_its_timeline_has_not_been_continued() -> None:
    older, restored = build_end(2, "x"), build_end(3, "y")
    own = replace(OWN, lineage=((1, "a"), (2, "x"), (3, "y"), (4, "b")))
    for end, is_refused in ((older, False), (restored, True)):
        behind = replace(own, seen={end.timeline: end.revision - 1})
        assert ("recovered twice" in object_to(end, build_claim(end), own=behind)) is is_refused
