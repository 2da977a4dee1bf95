"""A node older than the previous release gets no Raft message, and never looks absent."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any, Final

import pytest

from heroctl_core.raft.generations.neighbours import PeerTracker
from heroctl_core.raft.generations.rules import StepKind, decide_next_step
from heroctl_core.raft.network.handshake import Hello, Relation, classify_peer, parse_hello
from heroctl_core.raft.network.probe import ProbeIdentity, probe_addresses
from heroctl_core.version import __version__
from tests.harness.raft.hellos import situation
from tests.harness.raft.transport_ends import TRUST, Make, Raw, Said, make, run

__all__ = ["make"]  # fixture

# What the leader of three real nodes of release 0.11.0 sent. Those of 0.12.0 have the same fields.
RECORDED: Final[dict[str, Any]] = {
    "cluster_name": "heroctl",
    "cluster_id": "3cc80d7926388936aaf67602e1821e37",
    "lineage": [[1, "22d2bf92f9e55f62"]],
    "member_id": "26c67fcbe372240df4c7529b7b1e4a3a",
    "boot_nonce": "10894b7c50743d2d",
    "name": "n0",
    "address": "127.0.0.1:20000",
    "key_id": "62390a78326ae146",
    "expect": 3,
    "has_quorum": True,
    "suspended": False,
    "left": [],
    "header": {
        "format": 1,
        "cluster_id": "3cc80d7926388936aaf67602e1821e37",
        "cluster_name": "heroctl",
        "lineage": [[1, "22d2bf92f9e55f62"]],
        "members": {
            member_id: {"address": f"127.0.0.1:2000{number}", "name": f"n{number}", "voter": True}
            for member_id, number in (
                ("1e10a88a6c4da84b15624f0a59ec0e76", 1),
                ("26c67fcbe372240df4c7529b7b1e4a3a", 0),
                ("4f9e7833ebb0358a12dab9a2ac57e32f", 2),
            )
        },
        "origin": "join",
        "created_at": "2027-01-09T20:16:15Z",
        "parent": {"voters": {}, "last_term": 0, "last_index": 0},
    },
    "protocol": 4,
    "confirmed": True,
    "contested": False,
    "removed": [],
    "members": ["127.0.0.1:20001", "127.0.0.1:20000", "127.0.0.1:20002"],
    "oldest_protocol": 3,
    "schema": 11,
    "release": "0.11.0+checkout",
    "seals": True,
    "extensions": [],
    "embedded": True,
    "proven_keys": [],
    "lock_pause_ms": 0,
    "installed_key_id": "",
    "key_count": 1,
    "serves_api": False,
}
OLD: Final = parse_hello(RECORDED)
MEMBER: Final = replace(OLD, member_id="m", boot_nonce="b", name="n2", release=__version__)
EMPTY: Final = replace(MEMBER, cluster_id="", lineage=(), header={}, has_quorum=False, expect=1)
REASON: Final = (
    "it runs HeroCtl 0.11.0+checkout, but this node works only with 0.12.0 or newer: "
    "go back and upgrade one release at a time, "
    "or stop all nodes, upgrade them, and start them again"
)


@pytest.mark.parametrize("release", ["0.11.0", "0.11.1.dev9+g1a2b3c4", "0.9.0", "", "unknown"])
def test_older_release_is_no_peer(release: str) -> None:
    relation, reason = classify_peer(MEMBER, parse_hello(RECORDED | {"release": release}))
    assert relation is not Relation.PEER and "0.12.0 or newer" in reason


@pytest.mark.parametrize("release", ["0.12.0", "0.12.1.dev7+g1a2b3c4", "1.0.0", __version__])
def test_previous_and_later_releases_are_peers(release: str) -> None:
    remote = parse_hello(RECORDED | {"release": release})
    assert classify_peer(MEMBER, remote) == (Relation.PEER, "")


def test_hello_asks_the_previous_release_to_encrypt_frames() -> None:
    assert MEMBER.to_value()["seals"] is True


def test_connection_is_closed_after_the_old_node_has_received_the_hello(make: Make) -> None:
    """An old node that is restored or recovered must see this one too."""
    end = make(MEMBER)
    old = Raw(end)
    old.say_hello(Said(OLD, RECORDED))
    run([end], old.look)
    old.close()
    assert [frame[0] for frame in old.frames()] == ["greet", "hello"]
    assert end.refusals == [REASON]


@pytest.mark.parametrize("local", [MEMBER, EMPTY])
def test_status_names_the_old_node_and_the_rules_still_see_it(local: Hello) -> None:
    tracker = PeerTracker()
    tracker.record_hello(OLD.address, OLD, classify_peer(local, OLD), 0.0)
    assert tracker.warnings == [f"n0 was refused: {REASON}"]
    assert [seen.hello for seen in tracker.list_observations(0.0)] == [OLD]


def test_empty_node_neither_joins_nor_founds_a_cluster_beside_it() -> None:
    assert decide_next_step(situation(EMPTY)).kind is StepKind.BOOTSTRAP
    assert decide_next_step(situation(EMPTY, OLD)).kind is StepKind.WAIT


def test_restored_node_is_contested_by_an_old_parent() -> None:
    restored = replace(MEMBER, lineage=(*OLD.lineage, (2, "restored")))
    assert decide_next_step(situation(restored, OLD, confirmed=False)).kind is StepKind.CONTEST


def test_probe_finds_the_old_node(make: Make) -> None:
    end = make(OLD)
    identity = ProbeIdentity(OLD.cluster_name, "probe", {OLD.key_id: TRUST.key})
    with ThreadPoolExecutor(1) as pool:
        probe = pool.submit(probe_addresses, [end.address], identity)
        run([end], probe.done)
    [(_, found)] = probe.result()
    assert isinstance(found, Hello) and found.has_quorum
