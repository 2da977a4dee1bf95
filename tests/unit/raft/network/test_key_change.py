"""Peer connections while the two sides have different keys, with and without derived TLS."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.base import codec
from heroctl_core.base.clock import SystemClock
from heroctl_core.crypto.derived_ca import export_ca_certificate
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.node.keys.loading import derive_proof_key
from heroctl_core.raft.members.membership import (
    Candidate,
    Configuration,
    MemberSpec,
    plan_next_membership_change,
)
from heroctl_core.raft.network.authentication import Certificate
from heroctl_core.raft.network.credentials import DerivedTls, PeerCredentials, TlsCredentials
from tests.harness.in_memory.handshakes import open_end, shake_hands
from tests.harness.raft.transport_ends import End, connect, hello, run

OLD = BackupKey(b"o" * 32)
NEW = BackupKey(b"n" * 32)
# What a node presents, and the other key that it accepts.
STAGES = {"old": (OLD,), "installed": (OLD, NEW), "in use": (NEW, OLD), "retired": (NEW,)}
Start = Callable[..., End]


def build_trust(stage: str, name: str = "a", *, tls: bool = False) -> PeerCredentials:
    key, *others = STAGES[stage]
    source = DerivedTls(key, Certificate("prod", f"node-{name}"), also_trusted=tuple(others))
    newer = {NEW.key_id: build_trust("retired", name, tls=tls)} if stage == "installed" else {}
    return PeerCredentials(
        derive_proof_key(key),
        TlsCredentials(source, SystemClock()) if tls else None,
        {other.key_id: derive_proof_key(other) for other in others},
        tuple(newer),
        newer,
    )


@pytest.fixture(params=[False, True], ids=["plain", "tls"])
def tls(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


@pytest.fixture
def start(tls: bool) -> Iterator[Start]:
    ends: list[End] = []

    def start_end(name: str, stage: str, **changes: object) -> End:
        own = replace(hello(name), key_id=STAGES[stage][0].key_id, **changes)  # type: ignore[arg-type]
        ends.append(End(own, trust=build_trust(stage, name, tls=tls)))
        return ends[-1]

    yield start_end
    for end in ends:
        end.transport.close()


@pytest.mark.parametrize(
    "stages", [("old", "installed"), ("installed", "in use"), ("in use", "retired")]
)
def test_adjacent_stages_exchange_frames(start: Start, stages: tuple[str, str]) -> None:
    one = start("a", stages[0])
    other = start("b", stages[1])
    connect(one, other)
    one.transport.send("b", ["ping"])
    other.transport.send("a", ["pong"])
    run([one, other], lambda: one.frames and other.frames)
    assert not one.adopted and not other.adopted


def test_retiring_closes_connections_with_the_old_key(start: Start, tls: bool) -> None:
    member = start("a", "in use")
    current = start("b", "in use")
    old = start("c", "installed")
    member.transport.set_dial_addresses({current.address, old.address})
    run([member, current, old], lambda: len(member.peers) == 2)
    member.transport.switch_keys(build_trust("retired", tls=tls))
    assert member.peers == ["b"]


def test_refused_node_adopts_the_key_that_the_dialed_member_proves(start: Start) -> None:
    behind = start("a", "installed")
    member = start("b", "retired")
    behind.transport.set_dial_addresses({member.address})
    run([behind, member], lambda: behind.adopted)
    assert behind.adopted == [NEW.key_id] and not behind.peers


def test_only_a_member_of_the_cluster_advances_a_node(start: Start) -> None:
    behind = start("a", "installed")
    other = start("b", "retired", member_id="a")
    behind.transport.set_dial_addresses({other.address})
    run([behind, other], lambda: len(other.relations) >= 2)
    assert not behind.adopted


def test_empty_node_cannot_join_with_a_key_that_is_only_installed(start: Start) -> None:
    """As a member, it would make the others switch, and cut off those without the kit."""
    member = start("a", "installed")
    empty = start("b", "retired", cluster_id="", lineage=(), header={})
    member.transport.set_dial_addresses({empty.address})
    run([member, empty], lambda: empty.relations or "it is empty" in "".join(member.refusals))
    assert not empty.relations and not member.adopted


def test_incoming_connection_never_advances_a_node(start: Start) -> None:
    behind = start("a", "installed")
    probe = start("b", "in use")
    probe.transport.set_dial_addresses({behind.address})
    run([behind, probe], lambda: probe.peers)
    assert not behind.adopted


@pytest.mark.parametrize("is_in_ca_file", [False, True])
def test_certificate_of_the_old_key_cannot_carry_a_handshake_with_the_new_one(
    tmp_path: Path, is_in_ca_file: bool
) -> None:
    trust = build_trust("in use", tls=True)
    if is_in_ca_file:
        (ca_file := tmp_path / "ca.crt").write_bytes(export_ca_certificate(OLD, "prod"))
        source = DerivedTls(NEW, Certificate("prod", "node-a"), ca_file=ca_file)
        trust = PeerCredentials(trust.key, TlsCredentials(source, SystemClock()))
    member = End(replace(hello("a"), key_id=NEW.key_id), trust=trust)
    old_tls = build_trust("installed", "b", tls=True).credentials
    relay = End(
        replace(hello("b"), key_id=NEW.key_id),
        trust=replace(build_trust("retired"), credentials=old_tls),
    )
    try:
        relay.transport.set_dial_addresses({member.address})
        run([member, relay], lambda: member.refusals or relay.peers)
        assert f"its certificate is from key {OLD.key_id}" in "".join(member.refusals)
    finally:
        member.transport.close()
        relay.transport.close()


def test_installed_key_is_proved_in_both_directions() -> None:
    one, other = (replace(hello(name), key_id=OLD.key_id) for name in "ab")
    trust = build_trust("installed")
    results = shake_hands(open_end(one, trust, dialed=True), open_end(other, trust, dialed=False))
    assert all(result.hello and result.hello.has_key(NEW.key_id) for result in results)


@pytest.mark.parametrize("forgery", ["claim", "other member"])
def test_installed_key_cannot_be_claimed_or_borrowed(forgery: str) -> None:
    trust = build_trust("installed")
    honest = replace(hello("a"), key_id=OLD.key_id)
    dialer = open_end(honest, trust, dialed=True)
    acceptor = open_end(replace(hello("b"), key_id=OLD.key_id), trust, dialed=False)
    [greeting] = acceptor.handle_frame(dialer.build_greeting_frame()).replies
    [(_, body, _)] = dialer.handle_frame(greeting).replies
    assert isinstance(body, bytes)
    changes = {
        "claim": {"key_proofs": {}, "proven_keys": [NEW.key_id]},
        "other member": {"member_id": "c"},
    }
    forged = codec.pack_frame(codec.unpack(body) | changes[forgery])
    result = acceptor.handle_frame(["hello", forged, dialer.compute_hello_hmac(forged)])
    assert result.hello is not None and not result.hello.has_key(NEW.key_id)


@pytest.mark.parametrize("has_key", [True, False, None])
def test_learner_is_promoted_only_with_the_installed_key(has_key: bool | None) -> None:
    """A learner that has just reconnected is not among the candidates yet."""
    members = {"a": MemberSpec("a", "a:1", voter=True), "b": MemberSpec("b", "b:1", voter=False)}
    candidates = {} if has_key is None else {"b": Candidate("b", "b:1", may_vote=has_key)}
    both = frozenset("ab")
    change = plan_next_membership_change(
        Configuration(members), candidates, both, both, frozenset(), 9
    )
    assert (change is not None) is bool(has_key)
