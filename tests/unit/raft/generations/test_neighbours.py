"""Tests for PeerTracker, which records the hellos and refusals of peers."""

from __future__ import annotations

import logging
from dataclasses import replace

import pytest

from heroctl_core.raft.generations.neighbours import PeerTracker, RaftSettings
from heroctl_core.raft.network.handshake import Hello, PeerClassification, Relation
from tests.harness.in_memory.raft_bench import RaftBench

PEER = PeerClassification(Relation.PEER)
REFUSED = PeerClassification(Relation.REFUSED, "it belongs to cluster 'x'")
SETTINGS = RaftSettings("me", "prod", "key", peers={"b": "b:7101", "me": "a:7101"})


def hello(member_id: str) -> Hello:
    return Hello(
        cluster_name="prod",
        cluster_id="c" * 32,
        lineage=((1, "first"),),
        member_id=member_id,
        boot_nonce="boot",
        name=f"node-{member_id}",
        address=f"{member_id}:7101",
        key_id="key",
        expect=3,
    )


def members(tracker: PeerTracker, now_s: float) -> set[str]:
    """Return the ids of the tracked members."""
    return {met.hello.member_id for met in tracker.list_observations(now_s)}


def test_query_ends_with_a_hello_or_a_refused_connection() -> None:
    tracker = PeerTracker()
    tracker.query_all({"b:7101", "c:7101"})
    tracker.record_unreachable("b:7101", refused=False)
    tracker.record_hello(None, hello("b"), PEER, 0.0)  # An incoming connection answers no query.
    assert tracker.has_unanswered_queries
    tracker.record_hello("b:7101", hello("b"), PEER, 0.0)
    assert tracker.has_unanswered_queries
    tracker.record_unreachable("c:7101", refused=True)
    assert not tracker.has_unanswered_queries


def test_requery_forgets_only_peers_of_the_own_generation() -> None:
    tracker = PeerTracker()
    tracker.record_hello("b:7101", hello("b"), PEER, 0.0)
    newer = replace(hello("c"), lineage=((1, "first"), (2, "second")))
    tracker.record_hello("c:7101", newer, PeerClassification(Relation.NEWER), 0.0)
    tracker.requery_own_generation({"b:7101", "c:7101"})
    assert members(tracker, 0.0) == {"c"}
    assert tracker.unanswered_addresses == ["b:7101", "c:7101"]


def test_refusal_is_logged_once_and_warned_until_accepted(caplog: pytest.LogCaptureFixture) -> None:
    tracker = PeerTracker()
    with caplog.at_level(logging.ERROR):
        for _ in range(3):
            tracker.record_hello("b:7101", hello("b"), REFUSED, 0.0)
    assert len(caplog.records) == 1
    assert tracker.warnings == ["node-b was refused: it belongs to cluster 'x'"]
    assert tracker.list_observations(0.0) == ()
    tracker.record_hello("b:7101", hello("b"), PEER, 0.0)
    assert tracker.warnings == []
    assert [met.relation for met in tracker.list_observations(1.0)] == [Relation.PEER]


def test_repeated_refusals_are_rate_limited_and_expire(caplog: pytest.LogCaptureFixture) -> None:
    tracker = PeerTracker()
    with caplog.at_level(logging.ERROR):
        for number in range(1000):
            tracker.record_refusal("a peer at 10.0.0.9", f"reason {number}", number / 100)
    assert len(caplog.records) == 1
    assert tracker.warnings == ["a peer at 10.0.0.9 was refused: reason 999"]
    tracker.record_refusal("a peer at 10.0.0.9", "another reason", 20.0)
    assert len(caplog.records) == 2
    tracker.drop_stale_records(620.0, set(), {})
    assert tracker.warnings != []
    tracker.drop_stale_records(620.1, set(), {})
    assert tracker.warnings == []


def test_refusal_clears_when_the_host_is_accepted() -> None:
    """For example, its expired certificate was renewed."""
    tracker = PeerTracker()
    for machine in ("a peer at 10.0.0.2", "a peer at 10.0.0.3"):
        tracker.record_refusal(machine, "certificate has expired", 0.0)
        tracker.record_accepted(machine, 0.5)
    tracker.record_refusal("a peer at 10.0.0.3", "certificate has expired", 1.0)
    tracker.drop_stale_records(5.4, set(), {})
    assert len(tracker.warnings) == 2
    tracker.drop_stale_records(5.6, set(), {})
    assert tracker.warnings == ["a peer at 10.0.0.3 was refused: certificate has expired"]


def test_candidate_address_must_have_been_dialed_successfully() -> None:
    bench = RaftBench()
    node = bench.start_cluster()
    tracker = PeerTracker()
    for address, expected_address in (
        (None, ""),
        ("else:1", ""),
        ("b:7101", "b:7101"),
        (None, "b:7101"),
    ):
        tracker.record_hello(address, hello("b"), PEER, 0.0)
        assert tracker.get_membership_candidates(node)["b"].address == expected_address
    tracker.record_hello("b:7101", replace(hello("b"), address="wrong:1"), PEER, 0.0)
    assert tracker.get_membership_candidates(node)["b"].address == ""


def test_dialing_itself_is_not_a_refusal() -> None:
    tracker = PeerTracker()
    tracker.record_hello("a:7101", hello("a"), PeerClassification(Relation.REFUSED, "itself"), 0.0)
    assert tracker.warnings == []


def test_tracked_peers_and_refusals_are_bounded() -> None:
    tracker = PeerTracker()
    for number in range(1000):
        tracker.record_hello(None, hello(f"m{number}"), PEER, float(number))
        tracker.record_hello(None, hello(f"r{number}"), REFUSED, 0.0)
    assert len(tracker.list_observations(0.0)) == len(tracker.warnings) == 256
    assert "m999" in members(tracker, 0.0)


def test_disconnected_peer_is_forgotten_after_a_minute() -> None:
    tracker = PeerTracker()
    tracker.record_hello(None, hello("b"), PEER, 0.0)
    tracker.record_hello(None, hello("c"), PEER, 0.0)
    tracker.drop_stale_records(60.0, {"b"}, {})
    assert members(tracker, 60.0) == {"b", "c"}
    tracker.drop_stale_records(60.1, {"b"}, {})
    assert members(tracker, 60.1) == {"b"}


def test_latest_hello_replaces_the_previous_one() -> None:
    tracker = PeerTracker()
    tracker.record_hello(None, hello("b"), PEER, 0.0)
    tracker.record_hello(
        None, replace(hello("b"), suspended=True), PeerClassification(Relation.SUSPENDED_PEER), 5.0
    )
    met = tracker.list_observations(7.0)[0]
    assert met.hello.suspended
    assert met.age_s == 2.0


def test_peer_addresses_exclude_this_node() -> None:
    assert PeerTracker().get_peer_addresses(SETTINGS, "a:7101", None, None) == {"b:7101"}


def test_follower_dials_a_peer_that_joined_in_its_absence() -> None:
    """That peer may be the leader, which otherwise never gets a response."""
    bench = RaftBench()
    bench.start_cluster(leader="b")
    follower = bench.nodes["a"]
    tracker = PeerTracker()
    tracker.record_hello(None, hello("d"), PEER, 0.0)
    assert "d:7101" in tracker.get_peer_addresses(SETTINGS, "a:7101", follower, None)


def classify_hello(tracker: PeerTracker, nonce: str, now_s: float, **fields: object) -> Relation:
    """Record a hello with the given boot nonce and return the resulting relation."""
    theirs = replace(hello("b"), boot_nonce=nonce, **fields)  # type: ignore[arg-type]
    return tracker.record_hello(None, theirs, PEER, now_s).relation


def test_restarted_node_is_the_same_member() -> None:
    tracker = PeerTracker()
    nonces = ["one", "one", "two", "two", "three"]
    assert [classify_hello(tracker, nonce, 0.0) for nonce in nonces] == [Relation.PEER] * 5


def test_two_processes_with_one_member_id_are_both_refused() -> None:
    tracker = PeerTracker()
    assert [classify_hello(tracker, nonce, 0.0) for nonce in ("one", "two")] == [Relation.PEER] * 2
    assert classify_hello(tracker, "one", 1.0) is Relation.REFUSED
    assert classify_hello(tracker, "two", 2.0) is Relation.REFUSED
    assert "a data directory was copied" in tracker.warnings[0]
    assert members(tracker, 2.0) == set()
    assert classify_hello(tracker, "two", 11.9) is Relation.REFUSED
    assert classify_hello(tracker, "two", 12.0) is Relation.PEER
    assert tracker.warnings == []


def test_restored_copy_does_not_conflict_with_its_origin() -> None:
    tracker = PeerTracker()
    scratch = ((1, "first"), (2, "scratch"))
    for number in range(4):
        assert classify_hello(tracker, "one", float(number)) is Relation.PEER
        assert classify_hello(tracker, "two", float(number), lineage=scratch) is Relation.PEER
    assert len(tracker.list_observations(4.0)) == 2
