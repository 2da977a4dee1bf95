"""Tests for TLS between members."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.crypto import pki
from heroctl_core.raft.members.membership import CERTIFICATE_PREFIX
from heroctl_core.raft.network.authentication import Certificate
from heroctl_core.raft.network.channel import PeerStream, TlsStream, _translate_tls_error
from heroctl_core.raft.network.credentials import PeerCredentials, TlsCredentials, TlsFiles
from heroctl_core.raft.network.handshake import Relation
from tests.harness.clock import ManualClock
from tests.harness.raft.transport_ends import (
    DEADLINE_S,
    TRUST,
    End,
    Make,
    Raw,
    connect,
    framed,
    hello,
    make,
    run,
    still_works,
)

__all__ = ["make"]  # fixtures

NOW = datetime.now(UTC)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a CA directory for cluster prod."""
    folder = tmp_path_factory.mktemp("authority")
    pki.create_ca(folder, "prod")
    return folder


def files(authority: Path, node: str, *, cluster: str = "prod") -> TlsFiles:
    """Return the TLS files of `node`, issuing them on first use."""
    if not (authority / f"{node}.crt").exists():
        pki.issue_certificate(authority, node, cluster=cluster)
    return TlsFiles(
        authority / pki.CA_CERTIFICATE,
        authority / f"{node}.crt",
        authority / f"{node}.key",
        Certificate(cluster, node),
    )


def trust(authority: Path, node: str, *, cluster: str = "prod") -> PeerCredentials:
    return PeerCredentials(
        TRUST.key, TlsCredentials(files(authority, node, cluster=cluster), SystemClock())
    )


@pytest.fixture
def tls_pair(make: Make, authority: Path) -> tuple[End, End]:
    """Connect two peers over TLS."""
    one = make(hello("a"), trust=trust(authority, "node-a"))
    two = make(hello("b"), trust=trust(authority, "node-b"))
    connect(one, two)
    return one, two


def test_peers_exchange_frames_over_tls(tls_pair: tuple[End, End]) -> None:
    one, two = tls_pair
    sent = [["ae", number, os.urandom(size)] for number, size in enumerate((0, 1, 3 << 20, 70_000))]
    for frame in sent:
        one.transport.send("b", frame)
    run([one, two], lambda: len(two.frames) == len(sent))
    assert two.frames == [("a", frame) for frame in sent]
    assert still_works(tls_pair)
    assert one.transport.cut_off == two.transport.cut_off == 0


def test_revoked_node_learns_the_reason_when_it_is_dialed(make: Make, authority: Path) -> None:
    gone_s = (CERTIFICATE_PREFIX + "node-b", int(NOW.timestamp()) + 3600)
    one = make(replace(hello("a"), removed=(gone_s,)), trust=trust(authority, "node-a"))
    two = make(hello("b"), trust=trust(authority, "node-b"))
    one.transport.set_dial_addresses({two.address})
    run([one, two], lambda: one.refusals and two.refusals)
    assert "it refused this node: its certificate" in two.refusals[0]
    assert two.transport.cut_off == 0
    run([one, two], lambda: two.gone == ["a"])


def test_tls_allows_listening_on_any_address(make: Make, authority: Path) -> None:
    one = make(hello("a"), trust=trust(authority, "node-a"), listen="0.0.0.0:0")
    two = make(hello("b"), trust=trust(authority, "node-b"))
    two.transport.set_dial_addresses({one.address.replace("0.0.0.0", "127.0.0.1")})
    run([one, two], lambda: two.peers == ["a"])
    two.transport.send("a", ["ping"])
    run([one, two], lambda: one.frames)
    assert one.frames == [("b", ["ping"])]


def test_tls_1_2_is_rejected(make: Make, authority: Path) -> None:
    one = make(hello("a"), trust=trust(authority, "node-a"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    raw = Raw(one)
    tls = context.wrap_socket(raw.socket, do_handshake_on_connect=False)

    def refused() -> bool:
        try:
            tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except (ssl.SSLError, ConnectionError):
            return True
        return False

    run([one], refused)
    run([one], lambda: one.transport.cut_off == 1)
    assert "the TLS 1.3 connection failed" in one.refusals[0]


def expired(authority: Path, folder: Path) -> PeerCredentials:
    """Return credentials of node-b that expired yesterday, bypassing its own check."""
    past = NOW - timedelta(days=pki.NODE_DAYS + 1)
    pki.issue_certificate(authority, "node-b", out=folder, now=past)
    credentials = TlsCredentials(files(authority, "node-x"), SystemClock())
    for context in (credentials.contexts.server, credentials.contexts.client):
        context.load_cert_chain(folder / "node-b.crt", folder / "node-b.key")
    return PeerCredentials(TRUST.key, credentials)


def another_authority(_: Path, folder: Path) -> PeerCredentials:
    pki.create_ca(folder, "prod")
    return trust(folder, "node-b")


def another_cluster(authority: Path, folder: Path) -> PeerCredentials:
    pki.issue_certificate(authority, "node-b", out=folder, cluster="staging")
    owner = Certificate("staging", "node-b")
    ca_file = authority / pki.CA_CERTIFICATE
    shown = TlsFiles(ca_file, folder / "node-b.crt", folder / "node-b.key", owner)
    return PeerCredentials(TRUST.key, TlsCredentials(shown, SystemClock()))


def another_node(authority: Path, _: Path) -> PeerCredentials:
    return trust(authority, "node-c")


WRONG: dict[str, tuple[Callable[[Path, Path], PeerCredentials], str, str]] = {
    "expired": (
        expired,
        "has expired; this machine's clock shows 20",
        "certificate: it has expired by that node's clock",
    ),
    "another authority": (another_authority, "self-signed|local issuer|not sign", "certificate"),
    "another cluster": (
        another_cluster,
        "for cluster 'staging', not",
        "for cluster 'staging', not",
    ),
    "another node": (
        another_node,
        "is for node 'node-c', but it claims to be",
        "it refused this node: ",
    ),
}


@pytest.mark.parametrize("name", WRONG)
@pytest.mark.parametrize("dialing", ["it dials", "it is dialed"])
def test_wrong_certificate_is_refused_at_both_ends(
    make: Make, authority: Path, tmp_path: Path, name: str, dialing: str
) -> None:
    make_trust, here, there = WRONG[name]
    one = make(hello("a"), trust=trust(authority, "node-a"))
    two = make(hello("b"), trust=make_trust(authority, tmp_path))
    dialer, dialed = (two, one) if dialing == "it dials" else (one, two)
    dialer.transport.set_dial_addresses({dialed.address})
    run([one, two], lambda: one.refusals and two.refusals)
    matching = [r for r in one.refusals if any(word in r for word in here.split("|"))]
    assert matching, one.refusals
    assert any(there in r for r in two.refusals), two.refusals
    assert one.relations == two.relations == []
    assert one.peers == two.peers == []


def test_valid_certificate_without_the_secrets_key_is_refused(make: Make, authority: Path) -> None:
    thief = PeerCredentials(b"a guess", trust(authority, "node-b").credentials)
    one = make(hello("a"), trust=trust(authority, "node-a"))
    two = make(hello("b"), trust=thief)
    two.transport.set_dial_addresses({one.address})
    run([one, two], lambda: one.refusals)
    assert one.refusals[0] == "it does not have the cluster key key"
    assert one.relations == []


def test_plain_and_tls_peers_report_the_mismatch(make: Make, authority: Path) -> None:
    one = make(hello("a"), trust=trust(authority, "node-a"))
    plain = make(hello("b"))
    one.transport.set_dial_addresses({plain.address})
    run([one, plain], lambda: plain.refusals)
    assert "it uses TLS, but this node does not" in plain.refusals[0]
    plain.refusals.clear()
    plain.transport.set_dial_addresses({one.address})
    run([one, plain], lambda: any("the TLS 1.3 connection failed" in r for r in one.refusals))
    assert one.relations == plain.relations == []


# Hostile peers


RUBBISH = {
    "http": b"GET / HTTP/1.1\r\n\r\n",
    "zeros": bytes(1 << 16),
    "a plain greeting": framed(["greet", {}]),
    "a long record": b"\x16\x03\x01\xff\xff" + bytes(1 << 16),
    "an alert": b"\x15\x03\x03\x00\x02\x02\x28",
}


@pytest.mark.parametrize("name", RUBBISH)
def test_garbage_before_the_handshake_is_disconnected(tls_pair: tuple[End, End], name: str) -> None:
    one, two = tls_pair
    raw = Raw(one)
    raw.send(RUBBISH[name])
    run([one, two], raw.look)
    assert one.transport.cut_off == 1
    assert ("sent an HTTP request to the Raft port" in one.refusals[0]) is (name == "http")
    assert still_works(tls_pair)


def test_incomplete_handshake_is_dropped_after_five_seconds(make: Make, authority: Path) -> None:
    clock = ManualClock()
    one = make(hello("a"), clock, trust=trust(authority, "node-a"))
    silent = Raw(one)
    slow = Raw(one)
    client = ssl.MemoryBIO()
    begun = trust(authority, "node-b").credentials
    assert begun is not None
    with pytest.raises(ssl.SSLWantReadError):
        begun.contexts.client.wrap_bio(ssl.MemoryBIO(), client).do_handshake()
    greeting = client.read()
    one.transport.poll(0.01)
    for number in range(10):
        slow.send(greeting[number : number + 1])
        clock.advance(0.49)
        one.transport.poll(0.01)
    assert not silent.look()
    assert not slow.look()
    clock.advance(0.2)
    run([one], lambda: silent.look() and slow.look())
    assert one.relations == []


def test_many_incomplete_handshakes_do_not_block_a_member(make: Make, authority: Path) -> None:
    one = make(hello("a"), ManualClock(), trust=trust(authority, "node-a"))
    two = make(hello("b"), trust=trust(authority, "node-b"))
    clients = [Raw(one) for _ in range(64)]
    for raw in clients:
        raw.send(b"\x16\x03\x01\x02\x00")
    for _ in range(100):
        raw = Raw(one)
        raw.send(b"\x16\x03\x01")
        clients.append(raw)
        one.transport.poll(0.0)
    run([one, two], lambda: sum(raw.look() for raw in clients) >= 164 - 128)
    connect(one, two)
    assert still_works((one, two))
    for raw in clients:
        raw.close()


def test_disconnect_during_the_handshake_is_not_reported(make: Make, authority: Path) -> None:
    """Port scans and health checks do this."""
    one = make(hello("a"), trust=trust(authority, "node-a"))
    host, _, port = one.address.rpartition(":")
    for _ in range(5):
        socket.create_connection((host, int(port)), timeout=DEADLINE_S).close()
    two = make(hello("b"), trust=trust(authority, "node-b"))
    connect(one, two)
    assert one.transport.cut_off == 0
    assert one.refusals == []
    assert (two.hello.member_id, Relation.PEER) in one.relations


def test_unexpected_end_of_the_stream_counts_as_a_disconnect() -> None:
    """The ssl module does not always raise SSLEOFError for it."""
    error = ssl.SSLError()
    error.reason = "UNEXPECTED_EOF_WHILE_READING"
    assert isinstance(_translate_tls_error(error), ConnectionError)
    context = Mock()
    context.wrap_socket.return_value.recv.side_effect = error
    # An exception other than ValueError would stop the engine.
    assert TlsStream(Mock(PeerStream), context, server_side=True).receive() == b""
