"""Tests for warnings about unreachable members."""

from __future__ import annotations

import logging
from dataclasses import replace

import pytest

from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.members.membership import find_unlisted_members
from heroctl_core.raft.members.reachability import Reachability, iter_duplicate_name_warnings
from tests.harness.in_memory.raft_bench import RaftBench
from tests.harness.raft.hellos import G1, hello

SETTINGS = RaftSettings("node-a", "prod", "key", listen="a:2", peers={"node-b": "b:1"})


def start_leader(*, stopped: str) -> RaftNode:
    """Start a, b and c, stop one of them, and return the leader a."""
    bench = RaftBench()
    node = bench.start_cluster()
    bench.stop(stopped)
    return node


def test_unreachable_member_is_reported_after_a_grace_period(
    caplog: pytest.LogCaptureFixture,
) -> None:
    node = start_leader(stopped="b")
    reachability = Reachability(SETTINGS, "a:1")
    reachability.restart_grace_period(0.0)
    reachability.on_incoming_opened("c")
    with caplog.at_level(logging.WARNING):
        for tenth in range(40):
            reachability.record_dial_failure("b:1", "connection refused", tenth / 10)
            reachability.update_warnings(node, {}, tenth / 10)
            assert bool(reachability.warnings) == (tenth >= 30)
    assert reachability.warnings == ("node-b is unreachable at b:1: connection refused",)
    assert caplog.messages == list(reachability.warnings)
    reachability.record_hello("b:1", hello("b", G1), 4.0, is_itself=False)
    reachability.update_warnings(node, {}, 4.0)
    assert reachability.warnings == ()
    reachability.record_dial_failure("b:1", "connection refused", 5.0)  # This one is too short.
    reachability.record_hello("b:1", hello("b", G1), 5.1, is_itself=False)
    assert caplog.messages[1:] == [f"{hello('b', G1).name} is reachable again at b:1"]


def test_alternating_causes_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """Causes alternate when a name is resolved for each attempt or has several addresses."""
    node = start_leader(stopped="b")
    reachability = Reachability(SETTINGS, "a:1")
    reachability.on_incoming_opened("c")
    for tenth in range(100):
        reason = ("connection refused", "no name server has answered")[tenth % 2]
        reachability.record_dial_failure("b:1", reason, tenth / 10)
        reachability.update_warnings(node, {}, tenth / 10)
    assert caplog.messages == ["node-b is unreachable at b:1: connection refused"]
    for tenth in range(100, 140):
        reachability.record_dial_failure("b:1", "no route to host", tenth / 10)
        reachability.update_warnings(node, {}, tenth / 10)
    assert caplog.messages[1:] == ["node-b is unreachable at b:1: no route to host"]


def test_obsolete_addresses_are_not_reported() -> None:
    node = start_leader(stopped="b")
    reachability = Reachability(SETTINGS, "a:1")
    reachability.on_incoming_opened("c")
    reachability.record_dial_failure("former:1", "connection refused", 0.0)
    reachability.record_dial_failure("b:1", "connection refused", 0.0)
    reachability.update_warnings(node, {}, 14.0)
    assert reachability.warnings == ("node-b is unreachable at b:1: connection refused",)
    reachability.update_warnings(node, {}, 16.0)
    assert reachability.warnings == ()


def test_removed_member_is_not_reported() -> None:
    node = start_leader(stopped="b")
    reachability = Reachability(SETTINGS, "a:1")
    node.leadership.append_configuration(node.configuration.without_member("b", 9))
    reachability.on_incoming_opened("c")
    reachability.record_dial_failure("b:1", "connection refused", 0.0)
    reachability.update_warnings(node, {"b": hello("b", G1, address="b:1")}, 4.0)
    assert reachability.warnings == ()


def test_empty_node_reports_the_peers_it_waits_for() -> None:
    reachability = Reachability(SETTINGS, "a:1")
    reachability.restart_grace_period(4.0)
    for address in ("b:1", "elsewhere:1"):
        reachability.record_dial_failure(address, "no route to host", 0.0)
    reachability.update_warnings(None, {}, 4.0)
    assert reachability.warnings == (
        "node-b is unreachable at b:1: no route to host",
        "a member is unreachable at elsewhere:1: no route to host",
    )


def test_node_without_incoming_connections_reports_itself() -> None:
    node = start_leader(stopped="b")
    reachability = Reachability(SETTINGS, "a:1")
    reachability.restart_grace_period(0.0)
    reachability.on_incoming_opened("c")
    assert reachability.is_reachable_by_peers(60.0)
    reachability.on_incoming_closed("c")
    assert reachability.is_reachable_by_peers(2.9) and not reachability.is_reachable_by_peers(3.0)
    reachability.update_warnings(node, {}, 3.0)
    assert reachability.warnings[0].startswith(
        "node-a is unreachable at a:1: no other node connects to it"
    )
    reachability.record_dial_failure("a:1", "connection refused", 3.0)
    reachability.update_warnings(node, {}, 3.0)
    assert reachability.warnings[0].startswith("node-a is unreachable at a:1: connection refused")
    reachability.record_hello("a:1", hello("c", G1), 3.0, is_itself=False)
    reachability.update_warnings(node, {}, 3.0)
    assert "a different process (node-c) responds at that address" in reachability.warnings[0]
    reachability.record_hello(None, hello("c", G1), 3.5, is_itself=False)
    reachability.update_warnings(node, {}, 3.5)
    assert reachability.warnings == ()


def test_duplicate_node_name_is_reported() -> None:
    bench = RaftBench()
    node = bench.start_cluster()
    reachability = Reachability(SETTINGS, "a:1")
    reachability.on_incoming_opened("c")
    reachability.restart_grace_period(bench.clock.monotonic_s())
    spare = replace(hello("d", G1), name="node-c", address="d:1")
    peers = {"b": hello("b", G1), "c": hello("c", G1), "d": spare}
    node.last_contact_s["d"] = now_s = bench.clock.monotonic_s()
    reachability.update_warnings(node, peers, now_s)
    assert len(reachability.warnings) == 1
    assert reachability.warnings[0].startswith(
        "node-c also runs at d:1: two nodes have the same node.name, but each member needs its own"
    )
    reachability.update_warnings(node, {"d": replace(spare, address="c:1")}, now_s)
    assert reachability.warnings == ()  # With the same address, the old node must be gone.
    bench.stop("c")
    bench.run(3.0)
    node.last_contact_s["d"] = now_s = bench.clock.monotonic_s()
    reachability.update_warnings(node, peers, now_s)
    [waits] = reachability.warnings
    assert waits.startswith("a new node named node-c will replace the member with that name once")
    reachability.update_warnings(node, {"d": replace(spare, name="c-1", address="c:1")}, now_s)
    [waits] = reachability.warnings
    assert waits.startswith("a new node named c-1 will replace member node-c once")
    assert waits.endswith("heroctl cluster remove node-c")


def test_replacement_is_not_promised_without_a_quorum() -> None:
    bench = RaftBench()
    node = bench.start_cluster()
    bench.stop("b")
    bench.stop("c")
    bench.run(3.0)
    now_s = bench.clock.monotonic_s()
    node.last_contact_s["d"] = now_s
    peers = {"d": replace(hello("d", G1), name="node-c", address="c:1")}
    [warning] = iter_duplicate_name_warnings(node, "node-a", peers, now_s)
    assert "only if the cluster has a quorum" in warning


def test_joining_node_does_not_advise_removing_another_node() -> None:
    """It replaces a. Its outdated configuration does not show that d has replaced c."""
    bench = RaftBench()
    node = bench.start_cluster()
    bench.stop("c")
    bench.run(3.0)
    node.member_id = "e"
    node.last_contact_s["d"] = now_s = bench.clock.monotonic_s()
    peers = {"d": replace(hello("d", G1), name="node-c", address="c:1")}
    [warning] = iter_duplicate_name_warnings(node, "node-a", peers, now_s)
    assert warning.endswith("heroctl cluster remove node-a")


def test_listener_on_loopback_is_named_as_the_cause_only_if_there_are_peers() -> None:
    reachability = Reachability(SETTINGS, "a:1")
    reachability.listener_warning = "a resolves to 127.0.1.1"
    reachability.update_warnings(None, {}, 4.0)
    assert reachability.warnings == ()
    reachability.record_dial_failure("b:1", "connection refused", 4.0)
    reachability.update_warnings(None, {}, 4.0)
    assert reachability.warnings == ("a resolves to 127.0.1.1",)


@pytest.mark.parametrize(
    ("peers", "unlisted"),
    [
        ({"b": "other:1", "d-1": "d:1"}, {"c"}),
        ({"b": "b:1", "c": "c:1", "d": "d:1"}, set()),
        ({"b": "b:1", "e": "e:1"}, set()),  # The replacement has not joined yet.
        ({"b": "b:1"}, set()),
        ({}, set()),
    ],
)
def test_only_a_complete_list_of_peers_shows_a_replaced_member(
    peers: dict[str, str], unlisted: set[str]
) -> None:
    assert find_unlisted_members({"b": "b:1", "c": "c:1", "d": "d:1"}, peers) == unlisted
