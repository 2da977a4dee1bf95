"""The probe of a restore: who answers at an address, asked with key and certificate."""

from __future__ import annotations

import logging
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from transport_ends import TRUST, End, Make, hello, make, run

from heroctl_core.base.clock import SystemClock
from heroctl_core.crypto import pki
from heroctl_core.errors import WrongKey
from heroctl_core.raft.network.authentication import Certificate
from heroctl_core.raft.network.credentials import PeerCredentials, TlsCredentials, TlsFiles
from heroctl_core.raft.network.handshake import Hello
from heroctl_core.raft.network.probe import ProbeIdentity, probe_addresses

__all__ = ["make"]  # fixtures

ASKER = ProbeIdentity("prod", "probe", {"key": TRUST.key})


def ask(end: End, address: str, asker: ProbeIdentity) -> list[tuple[str, Hello]]:
    """What the probe finds, while the node at the other end goes on."""
    with ThreadPoolExecutor(1) as pool:
        found = pool.submit(probe_addresses, [address], asker)
        run([end], found.done)
        return found.result()


def trust(folder: Path, node: str) -> PeerCredentials:
    """Certificates of an authority in `folder`."""
    if not (folder / pki.CA_CERTIFICATE).exists():
        pki.create_ca(folder, "prod")
    made = pki.issue_certificate(folder, node)
    owner = Certificate("prod", node)
    files = TlsFiles(folder / pki.CA_CERTIFICATE, made.cert_file, made.key_file, owner)
    return PeerCredentials(TRUST.key, TlsCredentials(files, SystemClock()))


def test_a_node_that_lives_is_found(make: Make) -> None:
    """With what it says of itself; it takes the probe for an empty node and forgets it."""
    one = make(hello("a"))
    ((address, found),) = ask(one, one.address, ASKER)
    assert (address, found.member_id, found.lineage) == (one.address, "a", hello("a").lineage)
    assert one.peers == []


def test_a_node_with_tls_is_found(make: Make, tmp_path: Path) -> None:
    """When the probe shows a certificate of its own."""
    one = make(hello("a"), trust=trust(tmp_path, "node-a"))
    asker = ProbeIdentity(
        "prod", "node-b", {"key": TRUST.key}, trust(tmp_path, "node-b").credentials
    )
    ((_, found),) = ask(one, one.address, asker)
    assert found.member_id == "a"


def test_any_of_the_keys_will_do(make: Make) -> None:
    """The node says which one it has."""
    one = make(hello("a"))
    asker = ProbeIdentity("prod", "probe", {"old": b"an older key", "key": TRUST.key})
    ((_, found),) = ask(one, one.address, asker)
    assert found.member_id == "a"


def test_a_node_with_another_key_is_not_taken_for_absent(make: Make) -> None:
    """It may serve: a restore beside it would make two clusters."""
    one = make(hello("a"))
    with pytest.raises(
        WrongKey, match=r"node-a at .* uses the secrets key key, which was not provided"
    ):
        ask(one, one.address, ProbeIdentity("prod", "probe", {"old": b"an older key"}))


def test_an_empty_node_or_another_cluster_is_nobody(make: Make) -> None:
    """Whatever key they have."""
    empty, foreign = make(hello("a", ())), make(hello("b"))
    other_key = ProbeIdentity("prod", "probe", {"old": b"an older key"})
    assert ask(empty, empty.address, other_key) == []
    assert (
        ask(foreign, foreign.address, ProbeIdentity("staging", "probe", {"key": TRUST.key})) == []
    )


def test_what_answers_but_says_nothing_is_told(
    make: Make, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A node with TLS, asked without: the operator should give its configuration."""
    one = make(hello("a"), trust=trust(tmp_path, "node-a"))
    with caplog.at_level(logging.WARNING):
        assert ask(one, one.address, ASKER) == []
    assert "but the Raft handshake failed" in caplog.text


def test_unresolved_name_is_not_reported_as_a_response(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The names of stopped pods do not resolve during a restore on Kubernetes."""

    def fail_to_resolve(*_: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail_to_resolve)
    with caplog.at_level(logging.WARNING):
        assert probe_addresses(["heroctl-1.heroctl:23451"], ASKER) == []
    assert "cannot resolve heroctl-1.heroctl:23451" in caplog.text
    assert "accepted the connection" not in caplog.text
