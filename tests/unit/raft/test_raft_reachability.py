"""Who is told not to be reached, when, and why."""

from __future__ import annotations

import logging
from dataclasses import replace

import pytest
from meetings import G1, hello

from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.members.reachability import Reachability
from heroctl_core.raft.node import RaftNode
from tests.harness.raft_bench import RaftBench

SETTINGS = RaftSettings("node-a", "prod", "key", listen="a:2", peers={"node-b": "b:1"})


def led(*, stopped: str) -> RaftNode:
    """The leader a of a, b and c, one of which is gone."""
    bench = RaftBench()
    node = bench.start_cluster()
    bench.stop(stopped)
    return node


def test_a_member_that_does_not_answer_is_told(caplog: pytest.LogCaptureFixture) -> None:
    """After a moment in which it may only be started again; once in the log, until it answers."""
    node, known = led(stopped="b"), Reachability(SETTINGS, "a:1")
    known.restart_grace_period(0.0)
    known.on_incoming_opened("c")
    with caplog.at_level(logging.WARNING):
        for tenth in range(40):
            known.record_dial_failure("b:1", "connection refused", tenth / 10)
            known.update_warnings(node, {}, tenth / 10)
            assert bool(known.warnings) == (tenth >= 30)
    assert known.warnings == ("node-b is unreachable at b:1: connection refused",)
    assert caplog.messages == list(known.warnings)
    known.record_hello("b:1", hello("b", G1), 4.0, is_itself=False)
    known.update_warnings(node, {}, 4.0)
    assert known.warnings == ()


def test_causes_that_take_turns_are_told_once(caplog: pytest.LogCaptureFixture) -> None:
    """While a name is looked up for each try, or where it has addresses in two networks: else each
    turn were a new line in the log. One that stays is told in the place of the former."""
    node, known = led(stopped="b"), Reachability(SETTINGS, "a:1")
    known.on_incoming_opened("c")
    for tenth in range(100):
        reason = ("connection refused", "no name server has answered")[tenth % 2]
        known.record_dial_failure("b:1", reason, tenth / 10)
        known.update_warnings(node, {}, tenth / 10)
    assert caplog.messages == ["node-b is unreachable at b:1: connection refused"]
    for tenth in range(100, 140):
        known.record_dial_failure("b:1", "no route to host", tenth / 10)
        known.update_warnings(node, {}, tenth / 10)
    assert caplog.messages[1:] == ["node-b is unreachable at b:1: no route to host"]


def test_old_addresses_are_not_told() -> None:
    """One of raft.peers that no member gives, and one that is not tried any more."""
    node, known = led(stopped="b"), Reachability(SETTINGS, "a:1")
    known.on_incoming_opened("c")
    known.record_dial_failure("former:1", "connection refused", 0.0)
    known.record_dial_failure("b:1", "connection refused", 0.0)
    known.update_warnings(node, {}, 14.0)
    assert known.warnings == ("node-b is unreachable at b:1: connection refused",)
    known.update_warnings(node, {}, 16.0)
    assert known.warnings == ()


def test_an_empty_node_tells_whom_it_waits_for() -> None:
    """By the names in its configuration; the address that an operator named has none."""
    known = Reachability(SETTINGS, "a:1")
    known.restart_grace_period(4.0)
    for address in ("b:1", "elsewhere:1"):
        known.record_dial_failure(address, "no route to host", 0.0)
    known.update_warnings(None, {}, 4.0)
    assert known.warnings == (
        "node-b is unreachable at b:1: no route to host",
        "a member is unreachable at elsewhere:1: no route to host",
    )


def test_a_node_that_nobody_reaches_tells_it_of_itself() -> None:
    """With what it found when it dialed itself; not while somebody comes to it."""
    node, known = led(stopped="b"), Reachability(SETTINGS, "a:1")
    known.restart_grace_period(0.0)
    known.on_incoming_opened("c")
    assert known.is_reachable_by_peers(60.0)
    known.on_incoming_closed("c")
    assert known.is_reachable_by_peers(2.9) and not known.is_reachable_by_peers(3.0)
    known.update_warnings(node, {}, 3.0)
    assert known.warnings[0].startswith(
        "node-a is unreachable at a:1: no other node connects to it"
    )
    known.record_dial_failure("a:1", "connection refused", 3.0)
    known.update_warnings(node, {}, 3.0)
    assert known.warnings[0].startswith("node-a is unreachable at a:1: connection refused")
    known.record_hello("a:1", hello("c", G1), 3.0, is_itself=False)
    known.update_warnings(node, {}, 3.0)
    assert "a different process (node-c) responds at that address" in known.warnings[0]
    known.record_hello(None, hello("c", G1), 3.5, is_itself=False)
    known.update_warnings(node, {}, 3.5)
    assert known.warnings == ()


def test_two_nodes_of_one_name_are_told() -> None:
    """As long as both live. For the place of a member that is gone the other one waits."""
    bench = RaftBench()
    node, known = bench.start_cluster(), Reachability(SETTINGS, "a:1")
    known.on_incoming_opened("c")
    known.restart_grace_period(bench.clock.monotonic_s())
    spare = replace(hello("d", G1), name="node-c", address="d:1")
    peers = {"b": hello("b", G1), "c": hello("c", G1), "d": spare}
    node.last_contact_s["d"] = now_s = bench.clock.monotonic_s()
    known.update_warnings(node, peers, now_s)
    assert len(known.warnings) == 1
    assert known.warnings[0].startswith(
        "node-c also runs at d:1: two nodes have the same node.name"
    )
    known.update_warnings(node, {"d": replace(spare, address="c:1")}, now_s)
    assert known.warnings == ()  # at its place: the node that was there is gone
    bench.stop("c")
    bench.run(3.0)
    node.last_contact_s["d"] = now_s = bench.clock.monotonic_s()
    known.update_warnings(node, peers, now_s)
    [waits] = known.warnings
    assert waits.startswith("a new node named node-c will replace the member with that name once")
