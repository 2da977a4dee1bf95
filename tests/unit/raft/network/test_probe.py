"""Tests for the probe with which a restore looks for running nodes."""

from __future__ import annotations

import logging
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.crypto import pki
from heroctl_core.errors import WrongKey
from heroctl_core.raft.network.authentication import Certificate
from heroctl_core.raft.network.credentials import PeerCredentials, TlsCredentials, TlsFiles
from heroctl_core.raft.network.handshake import Hello
from heroctl_core.raft.network.probe import ProbeFailure, ProbeIdentity, probe_addresses
from tests.harness.raft.transport_ends import TRUST, End, Make, hello, make, run

__all__ = ["make"]  # fixtures

ASKER = ProbeIdentity("prod", "probe", {"key": TRUST.key})


def run_probe(
    end: End, address: str, asker: ProbeIdentity
) -> list[tuple[str, Hello | ProbeFailure]]:
    """Probe `address` while polling the node at the other end."""
    with ThreadPoolExecutor(1) as pool:
        found = pool.submit(probe_addresses, [address], asker)
        run([end], found.done)
        return found.result()


def trust(folder: Path, node: str) -> PeerCredentials:
    """Return credentials for `node` from a CA in `folder`."""
    if not (folder / pki.CA_CERTIFICATE).exists():
        pki.create_ca(folder, "prod")
    made = pki.issue_certificate(folder, node)
    owner = Certificate("prod", node)
    files = TlsFiles(folder / pki.CA_CERTIFICATE, made.cert_file, made.key_file, owner)
    return PeerCredentials(TRUST.key, TlsCredentials(files, SystemClock()))


def test_running_node_is_found(make: Make) -> None:
    one = make(hello("a"))
    ((address, found),) = run_probe(one, one.address, ASKER)
    assert (address, found.member_id, found.lineage) == (one.address, "a", hello("a").lineage)
    assert one.peers == []


def test_node_with_tls_is_found(make: Make, tmp_path: Path) -> None:
    one = make(hello("a"), trust=trust(tmp_path, "node-a"))
    asker = ProbeIdentity(
        "prod", "node-b", {"key": TRUST.key}, trust(tmp_path, "node-b").credentials
    )
    ((_, found),) = run_probe(one, one.address, asker)
    assert found.member_id == "a"


def test_any_of_the_given_keys_is_accepted(make: Make) -> None:
    one = make(hello("a"))
    asker = ProbeIdentity("prod", "probe", {"old": b"an older key", "key": TRUST.key})
    ((_, found),) = run_probe(one, one.address, asker)
    assert found.member_id == "a"


def test_node_with_an_unknown_key_is_an_error(make: Make) -> None:
    """It may be serving, and a restore next to it would create a second cluster."""
    one = make(hello("a"))
    with pytest.raises(
        WrongKey, match=r"node-a at .* uses the cluster key key, which was not provided"
    ):
        run_probe(one, one.address, ProbeIdentity("prod", "probe", {"old": b"an older key"}))


def test_empty_node_and_other_cluster_are_ignored(make: Make) -> None:
    empty = make(hello("a", ()))
    foreign = make(hello("b"))
    other_key = ProbeIdentity("prod", "probe", {"old": b"an older key"})
    assert run_probe(empty, empty.address, other_key) == []
    assert (
        run_probe(foreign, foreign.address, ProbeIdentity("staging", "probe", {"key": TRUST.key}))
        == []
    )


def test_failed_handshake_is_reported(make: Make, tmp_path: Path) -> None:
    one = make(hello("a"), trust=trust(tmp_path, "node-a"))
    ((_, failure),) = run_probe(one, one.address, ASKER)
    assert "the Raft handshake failed" in failure.reason


def test_node_cannot_be_asked_without_a_key(make: Make) -> None:
    one = make(hello("a"))
    results = run_probe(one, one.address, ProbeIdentity("prod", "probe", {}))
    assert results == [(one.address, ProbeFailure("no key was given"))]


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
