"""Tests for the handshake, which accepts a hello only with proof of the cluster key."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from heroctl_core.raft.members.membership import CERTIFICATE_PREFIX
from heroctl_core.raft.network.authentication import NONCE_BYTES, Certificate, PeerHandshake
from heroctl_core.raft.network.handshake import Hello

KEY = b"derived from the cluster's cluster key"
ME = Hello("shop", "", (), "m1", "boot-1", "node-1", "127.0.0.1:7101", "key", 3)
IN = replace(ME, cluster_id="c1", lineage=((1, "r1"),))
OTHER = replace(ME, member_id="m2", boot_nonce="boot-2", name="node-2")
Frame = list[Any]


def end(
    hello: Hello,
    *,
    dialed: bool,
    key: bytes = KEY,
    certificate: Certificate | None = None,
    nonce: int = 0,
) -> PeerHandshake:
    filled = bytes([nonce or (1 if dialed else 2)]) * NONCE_BYTES
    return PeerHandshake(lambda: hello, key, dialed=dialed, certificate=certificate, nonce=filled)


def sent(frame: list[object]) -> Frame:
    return list(frame)


def exchange_greetings(dialer: PeerHandshake, acceptor: PeerHandshake) -> Frame:
    """Exchange greetings and return the dialer's hello with its proof."""
    (answer,) = acceptor.handle_frame(sent(dialer.build_greeting_frame())).replies
    (hello,) = dialer.handle_frame(sent(answer)).replies
    return sent(hello)


def test_handshake_authenticates_both_ends() -> None:
    dialer = end(ME, dialed=True)
    acceptor = end(OTHER, dialed=False)
    result = acceptor.handle_frame(exchange_greetings(dialer, acceptor))
    assert result.hello == ME
    assert dialer.handle_frame(sent(result.replies[0])).hello == OTHER


def test_hello_without_the_key_is_rejected() -> None:
    dialer = end(ME, dialed=True, key=b"a guess")
    acceptor = end(OTHER, dialed=False)
    hello = exchange_greetings(dialer, acceptor)
    with pytest.raises(ValueError, match="does not have the cluster key"):
        acceptor.handle_frame(hello)
    dialer = end(ME, dialed=True)
    acceptor = end(OTHER, dialed=False, key=b"a guess")
    hello = exchange_greetings(dialer, acceptor)
    with pytest.raises(ValueError, match="does not have the cluster key"):
        dialer.handle_frame(["hello", hello[1], acceptor.compute_hello_hmac(hello[1])])


def test_reflected_proof_is_rejected() -> None:
    dialer = end(ME, dialed=True)
    greeting = sent(dialer.build_greeting_frame())
    (hello,) = dialer.handle_frame(greeting).replies
    with pytest.raises(ValueError, match="does not have the cluster key"):
        dialer.handle_frame(sent(hello))


def test_proof_from_another_connection_is_rejected() -> None:
    first = exchange_greetings(end(ME, dialed=True), end(OTHER, dialed=False))
    acceptor = end(OTHER, dialed=False, nonce=9)
    acceptor.handle_frame(sent(end(ME, dialed=True).build_greeting_frame()))
    with pytest.raises(ValueError, match="does not have the cluster key"):
        acceptor.handle_frame(first)


def test_modified_hello_is_rejected() -> None:
    dialer = end(ME, dialed=True)
    acceptor = end(OTHER, dialed=False)
    _, body, proof = exchange_greetings(dialer, acceptor)
    with pytest.raises(ValueError, match="does not have the cluster key"):
        acceptor.handle_frame(["hello", body.replace(b"node-1", b"node-9"), proof])


@pytest.mark.parametrize("word", ["cluster_name", "name", "key_id"])
def test_hello_must_match_the_greeting(word: str) -> None:
    """The certificate and the key id were checked against the greeting."""
    sequence = iter([ME, ME, replace(ME, **{word: "else"})])  # type: ignore[arg-type]
    dialer = PeerHandshake(
        lambda: next(sequence), KEY, dialed=True, certificate=None, nonce=bytes(NONCE_BYTES)
    )
    acceptor = end(OTHER, dialed=False)
    (answer,) = acceptor.handle_frame(sent(dialer.build_greeting_frame())).replies
    (hello,) = dialer.handle_frame(sent(answer)).replies
    with pytest.raises(ValueError, match="it does not match the greeting"):
        acceptor.handle_frame(sent(hello))


REFUSED: dict[str, tuple[Hello, Certificate | None, str]] = {
    "another cluster": (replace(ME, cluster_name="dev"), None, "belongs to cluster 'dev'"),
    "another key": (
        replace(ME, key_id="k9"),
        None,
        "its cluster key is k9, but this node's is key",
    ),
    "a certificate of another cluster": (ME, Certificate("dev", "node-1"), "for cluster 'dev'"),
    "a certificate of another node": (ME, Certificate("shop", "node-3"), "for node 'node-3'"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_refusal_reaches_both_ends(name: str) -> None:
    hello, certificate, reason = REFUSED[name]
    dialer = end(hello, dialed=True)
    acceptor = end(OTHER, dialed=False, certificate=certificate)
    result = acceptor.handle_frame(sent(dialer.build_greeting_frame()))
    assert reason in result.refusal
    greeting, refused = result.replies
    sequence = dialer.handle_frame(sent(greeting))
    sequence = sequence if sequence.refusal else dialer.handle_frame(sent(refused))
    assert sequence.refusal
    assert sequence.hello is None


def test_key_mismatch_is_reported_only_for_the_same_cluster() -> None:
    host = replace(OTHER, cluster_id="c", lineage=((1, "r"),), key_id="k9")
    dialer = end(ME, dialed=True)
    result = dialer.handle_frame(sent(end(host, dialed=False).build_greeting_frame()))
    assert result.other_key is not None
    assert (result.other_key.key_id, result.other_key.has_cluster) == ("k9", True)
    stranger = replace(host, cluster_name="dev")
    assert (
        end(ME, dialed=True)
        .handle_frame(sent(end(stranger, dialed=False).build_greeting_frame()))
        .other_key
        is None
    )


@pytest.mark.parametrize(("issued_s", "is_refused"), [(999, True), (1000, True), (1001, False)])
def test_revoked_certificate_is_refused_and_a_newer_one_accepted(
    issued_s: int, *, is_refused: bool
) -> None:
    member = replace(OTHER, removed=((CERTIFICATE_PREFIX + "node-1", 1000),))
    shown = Certificate("shop", "node-1", issued_s)
    dialer = end(IN, dialed=True)
    acceptor = end(member, dialed=False, certificate=shown)
    result = acceptor.handle_frame(exchange_greetings(dialer, acceptor))
    assert (result.hello is None) is is_refused
    if is_refused:
        assert "revoked" in result.refusal
        assert (
            "heroctl tls issue --node node-1 --address HOST --out DIR"
            in dialer.handle_frame(sent(result.replies[0])).refusal
        )


def test_empty_node_with_revoked_certificate_gets_no_hello() -> None:
    """Otherwise it would keep treating the dialer as a cluster to join."""
    member = replace(OTHER, removed=((CERTIFICATE_PREFIX + "node-1", 1000),))
    shown = Certificate("shop", "node-1", 999)
    dialer = end(member, dialed=True, certificate=shown)
    acceptor = end(ME, dialed=False, certificate=Certificate("shop", "node-2"))
    (greeting,) = acceptor.handle_frame(sent(dialer.build_greeting_frame())).replies
    result = dialer.handle_frame(sent(greeting))
    assert [reply[0] for reply in result.replies] == ["refused"]
    assert "revoked" in acceptor.handle_frame(sent(result.replies[0])).refusal


def test_removed_member_with_revoked_certificate_learns_of_removal() -> None:
    """Otherwise its node would never stop."""
    member = replace(OTHER, removed=((CERTIFICATE_PREFIX + "node-1", 1000), ("m1", 7)))
    dialer = end(IN, dialed=True)
    acceptor = end(member, dialed=False, certificate=Certificate("shop", "node-1", 999))
    result = acceptor.handle_frame(exchange_greetings(dialer, acceptor))
    assert result.hello == IN
    assert dialer.handle_frame(sent(result.replies[0])).hello == member


WRONG: dict[str, Callable[[Frame], Frame]] = {
    "no map": lambda _: ["greet", 7],
    "a short nonce": lambda f: ["greet", f[1] | {"nonce": b"1"}],
    "a nonce that is text": lambda f: ["greet", f[1] | {"nonce": "x" * NONCE_BYTES}],
    "a long name": lambda f: ["greet", f[1] | {"name": "n" * 200}],
    "a truth that is none": lambda f: ["greet", f[1] | {"has_cluster": 1}],
    "too long": lambda f: [*f, 1],
    "a hello": lambda _: ["hello", b"", b""],
    "a refusal of nobody": lambda _: ["refused", "send me your keys"],
}


@pytest.mark.parametrize("name", WRONG)
def test_malformed_greeting_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match=r"greeting|protocol"):
        end(OTHER, dialed=False).handle_frame(
            WRONG[name](sent(end(ME, dialed=True).build_greeting_frame()))
        )


def test_refusal_text_from_a_peer_is_sanitized() -> None:
    dialer = end(ME, dialed=True)
    result = dialer.handle_frame(["refused", "no\n2026-01-01 CRITICAL all is lost" + "x" * 1000])
    assert "\n" not in result.refusal
    assert len(result.refusal) < 400


def test_frame_key_is_per_connection_and_differs_from_the_proofs() -> None:
    keys = []
    for nonce in (7, 8):
        dialer = end(ME, dialed=True)
        acceptor = end(OTHER, dialed=False, nonce=nonce)
        exchange_greetings(dialer, acceptor)
        keys += [dialer.derive_frame_key(), acceptor.derive_frame_key()]
        assert keys[-1] not in (
            None,
            dialer.compute_hello_hmac(b""),
            acceptor.compute_hello_hmac(b""),
        )
    assert keys[0] == keys[1] and keys[2] == keys[3] and keys[0] != keys[2]
