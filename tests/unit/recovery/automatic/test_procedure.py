"""What an empty node reports while it waits for a peer that has a state."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.interface import Generation
from heroctl_core.recovery.automatic.procedure import EmptyNode, RecoveryProcedure
from heroctl_core.recovery.automatic.rules import PeerSurvey
from tests.harness.clock import ManualClock
from tests.harness.raft.hellos import CLUSTER, G2, hello, situation, voters


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_only_a_newly_restored_peer_gets_time_to_elect_itself(is_confirmed: bool) -> None:
    header = Header(CLUSTER, "prod", (Generation(2, "0" * 16),), voters("b"), "restore", "")
    peer = hello("b", G2, header=header.to_value(), confirmed=is_confirmed)
    node = Mock(EmptyNode)
    node.survey_peers.return_value = PeerSurvey(situation(hello("a"), peer), {})
    clock = ManualClock()
    procedure = RecoveryProcedure(node, clock, started_s=clock.monotonic_s())
    clock.advance(90)
    for _ in range(3):
        assert ("--force-bootstrap" in str(procedure.advance().hold)) is is_confirmed
        clock.advance(5)
    assert "--force-bootstrap" in str(procedure.advance().hold)
