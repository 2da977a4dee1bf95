"""How the other nodes decide whether an empty node joins, waits or restores."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations.rules import (
    HELLO_VALID_S,
    PEERS_WAIT_S,
    DepartureRecord,
    RuleInputs,
)
from heroctl_core.raft.interface import Generation
from heroctl_core.recovery.automatic.observations import DestinationReading, LatestState
from heroctl_core.recovery.automatic.rules import (
    SILENCE_S,
    PeerSurvey,
    RecoveryAction,
    RecoveryInputs,
    decide_recovery,
)
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife
from tests.harness.raft.hellos import CLUSTER, G1, hello, situation, voters

LOCAL = hello("b")
PEER = hello("a")
HEADER = Header(CLUSTER, "prod", (Generation(1, "0" * 16),), voters("a"), "restore", "")
SERVING = hello("a", G1, header=HEADER.to_value(), has_quorum=True)
SIGN = SignOfLife("abc-g1-r", (PEER.address, LOCAL.address), 1000)


def build_inputs(seen: RuleInputs) -> RecoveryInputs:
    """Return the inputs of a node with one peer, after the silence and with intact backups."""
    survey = PeerSurvey(seen, {PEER.name: PEER.address})
    readings = [DestinationReading("main", True, b"sealed", SIGN)]
    return RecoveryInputs(survey, readings, SILENCE_S, latest=LatestState(SIGN.timeline, 1000))


@pytest.mark.parametrize(
    ("survey", "reason"),
    [
        (PeerSurvey(situation(hello("b", G1)), {}), "is joining the cluster"),
        (PeerSurvey(situation(LOCAL, SERVING), {}), "is joining the cluster"),
        (PeerSurvey(situation(LOCAL, left=DepartureRecord("old", "new", False)), {}), "has left"),
        (PeerSurvey(situation(LOCAL), {}, PEER.address), "is to join the member at a:7101"),
    ],
)
def test_node_that_knows_of_a_cluster_joins_it(survey: PeerSurvey, reason: str) -> None:
    decision = decide_recovery(RecoveryInputs(survey, joining_s=3600))
    assert decision.action is RecoveryAction.JOIN
    assert reason in str(decision.hold)


@pytest.mark.parametrize(
    ("is_unanswered", "waited_s", "action"),
    [
        (True, 0, RecoveryAction.WAIT),
        (True, PEERS_WAIT_S, RecoveryAction.READ),
        (False, 0, RecoveryAction.READ),
    ],
)
def test_destinations_are_read_once_the_peers_have_responded_or_timed_out(
    is_unanswered: bool, waited_s: float, action: RecoveryAction
) -> None:
    seen = situation(LOCAL, has_unanswered_queries=is_unanswered, since_queried_s=waited_s)
    assert decide_recovery(RecoveryInputs(PeerSurvey(seen, {}))).action is action


def test_outdated_hello_does_not_prove_that_a_peer_is_empty() -> None:
    decision = decide_recovery(build_inputs(situation(LOCAL, PEER, age_s=HELLO_VALID_S + 1)))
    assert "not all peers have started" in str(decision.hold)


@pytest.mark.parametrize("field", ["name", "address"])
def test_peer_is_recognized_by_either_its_name_or_its_address(field: str) -> None:
    seen = situation(LOCAL, replace(PEER, **{field: "other"}))
    assert decide_recovery(build_inputs(seen)).action is RecoveryAction.RESTORE


def test_node_that_has_met_an_unconfigured_peer_is_not_sole() -> None:
    assert not PeerSurvey(situation(LOCAL, PEER), {}).is_sole


@pytest.mark.parametrize(
    ("silent_s", "action"),
    [(SILENCE_S, RecoveryAction.WAIT), (2 * SILENCE_S, RecoveryAction.FETCH)],
)
def test_backups_are_fetched_only_when_the_restoring_peer_is_late(
    silent_s: float, action: RecoveryAction
) -> None:
    inputs = build_inputs(situation(LOCAL, replace(PEER, expect=0)))
    decision = decide_recovery(replace(inputs, latest=None, silent_s=silent_s))
    assert decision.action is action
    assert "peer node-a is the one that restores" in str(decision.hold)
