"""When an empty node ignores the marked sign of an unfinished start, and which founder stays."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import WrongKey
from heroctl_core.raft.generations.rules import PeerObservation
from heroctl_core.raft.network.handshake import Relation
from heroctl_core.recovery.automatic.observations import DestinationReading, LatestState
from heroctl_core.recovery.automatic.rules import (
    SILENCE_S,
    PeerSurvey,
    RecoveryAction,
    RecoveryInputs,
    decide_recovery,
)
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife, open_sign, seal_sign
from heroctl_core.recovery.automatic.succession import find_objection_to_lapse, is_rival_of_founder
from heroctl_core.recovery.facts import Claim
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.raft.hellos import hello, situation

PARENT = format_timeline_id("a" * 32, 1, "b" * 16)
CHILD = format_timeline_id("a" * 32, 2, "c" * 16)
FOREIGN = format_timeline_id("f" * 32, 1, "d" * 16)
SOLE = PeerSurvey(situation(hello("a")), {})
RESTORED = SignOfLife(CHILD, (SOLE.situation.local.address,), 5000, starting_from=40)
FOUNDED = replace(RESTORED, timeline=FOREIGN, starting_from=0)
CLAIM = Claim(CHILD, 2, "claims/c", "main", is_automatic=True)
LATEST = LatestState(PARENT, 1000, claims=(CLAIM,), revision=40)
EMPTY = DestinationReading("far")


def read(sign: SignOfLife, *, has_snapshot: bool = True) -> DestinationReading:
    return DestinationReading("main", has_snapshot, b"sealed", sign)


def decide(*readings: DestinationReading, **changes: Any) -> RecoveryAction:
    inputs = RecoveryInputs(SOLE, readings, SILENCE_S, latest=LATEST)
    return decide_recovery(replace(inputs, **changes)).action


@pytest.mark.parametrize("sign", [RESTORED, FOUNDED, RESTORED.remove_mark()])
def test_mark_is_stored_in_the_sign(sign: SignOfLife) -> None:
    key = BackupKey(bytes(32))
    assert open_sign(seal_sign(sign, "shop", key), "shop", [key]) == sign


def test_marked_sign_and_its_claim_lapse_after_the_silence() -> None:
    assert decide(read(RESTORED)) is RecoveryAction.RESTORE
    assert decide(read(RESTORED), silent_s=SILENCE_S - 1) is RecoveryAction.WAIT
    assert decide(read(RESTORED), is_copy=True) is RecoveryAction.WAIT


@pytest.mark.parametrize(
    "latest",
    [
        replace(LATEST, revision=39),
        replace(LATEST, revision=41),
        replace(LATEST, timeline=FOREIGN),
        replace(LATEST, possible_loss=("a segment is missing",)),
        replace(LATEST, claims=(replace(CLAIM, is_automatic=False),)),
    ],
)
def test_marked_sign_lapses_only_for_the_state_that_it_names(latest: LatestState) -> None:
    assert decide(read(RESTORED), latest=latest) is RecoveryAction.WAIT


@pytest.mark.parametrize("claims", [(CLAIM,), ()])
def test_unmarked_sign_at_one_destination_needs_an_operator(claims: tuple[Claim, ...]) -> None:
    readings = read(RESTORED), read(RESTORED.remove_mark())
    assert decide(*readings, latest=replace(LATEST, claims=claims)) is RecoveryAction.WAIT


def test_node_with_peers_ignores_no_marked_sign() -> None:
    peer = PeerObservation(replace(hello("b"), expect=3), Relation.BOTH_EMPTY, 0.0)
    survey = replace(SOLE, situation=replace(SOLE.situation, observations=(peer,)))
    latest = replace(LATEST, claims=())
    ordinary = read(replace(RESTORED.remove_mark(), timeline=PARENT))
    assert decide(ordinary, survey=survey, latest=latest) is RecoveryAction.RESTORE
    assert decide(read(RESTORED), survey=survey, latest=latest) is RecoveryAction.WAIT
    assert decide(read(FOUNDED, has_snapshot=False), survey=survey) is RecoveryAction.WAIT


def test_only_an_unmarked_sign_keeps_the_successor_from_confirming() -> None:
    assert find_objection_to_lapse(PARENT, [read(RESTORED)]) is None
    assert find_objection_to_lapse(PARENT, [read(RESTORED.remove_mark())]) is not None


def test_unfinished_first_start_is_replaced_after_the_silence() -> None:
    first = read(FOUNDED, has_snapshot=False)
    assert decide(first, EMPTY) is RecoveryAction.FOUND
    assert decide(first, is_copy=True) is RecoveryAction.WAIT
    hold = decide_recovery(RecoveryInputs(SOLE, [first], SILENCE_S - 1)).hold
    assert hold is not None
    assert hold.hint == "no action is needed"


@pytest.mark.parametrize(
    "second",
    [
        DestinationReading("far", has_snapshot=True),
        DestinationReading("far", has_only_deleted_snapshots=True),
        DestinationReading("far", sealed=b"sealed", sign_error=WrongKey("another key")),
        read(FOUNDED),
        read(FOUNDED.remove_mark(), has_snapshot=False),
        read(RESTORED, has_snapshot=False),
    ],
)
def test_any_other_trace_of_a_cluster_prevents_a_new_one(second: DestinationReading) -> None:
    assert decide(read(FOUNDED, has_snapshot=False), second) is RecoveryAction.WAIT


@pytest.mark.parametrize(
    ("is_marked", "is_passed_over", "when_starting", "when_started"),
    [
        (True, True, False, False),
        (True, False, True, False),
        (False, True, True, True),
        (False, False, True, True),
    ],
)
def test_founder_gives_way_unless_the_other_one_will(
    is_marked: bool, is_passed_over: bool, when_starting: bool, when_started: bool
) -> None:
    other = FOUNDED if is_marked else FOUNDED.remove_mark()
    passed_over = [FOREIGN] if is_passed_over else []
    assert is_rival_of_founder(other, PARENT, passed_over, has_started=False) is when_starting
    assert is_rival_of_founder(other, PARENT, passed_over, has_started=True) is when_started


def test_founder_does_not_give_way_to_its_own_sign_even_after_a_restore() -> None:
    own = replace(FOUNDED, timeline=PARENT)
    assert not is_rival_of_founder(own, PARENT, [], has_started=False)
    assert not is_rival_of_founder(own, CHILD, [], has_started=False)
