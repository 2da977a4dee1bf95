"""The readiness of a restarted node, and its count of rejected peers."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Config, Node, Raft
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.consensus import core_callbacks
from tests.harness.polling import wait

WRITES = 100


@pytest.fixture
def lone(tmp_path: Path) -> Config:
    """Return the configuration of a single node."""
    key = tmp_path / "a.key"
    generate_key_file(key)
    config = Config(node=Node(data_dir=tmp_path / "node"),
                    raft=Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}"))  # fmt: skip
    return replace(config, backup=replace(config.backup, encryption_key_file=(key,)))


def test_restarted_node_is_ready_only_after_applying_its_log(
    lone: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A load balancer must not send readers to outdated rows."""
    with ControlPlane.open(lone, bootstrap=True) as plane:
        wait(lambda: plane.status().is_ready)
        for i in range(WRITES):
            plane.jobs.put(f"job-{i}", {})  # One log entry each.
    monkeypatch.setattr(core_callbacks, "APPLY_SLICE_S", -1.0)  # Apply one entry per iteration.
    with ControlPlane.open(lone) as plane:
        first = wait(lambda: look if (look := plane.status()).has_quorum else None)
        assert first.raft.applied_index > WRITES and first.is_ready
        assert len(plane.jobs.list(consistency="stale")) == WRITES


def test_peer_sending_garbage_is_disconnected_and_counted(lone: Config) -> None:
    with ControlPlane.open(lone, bootstrap=True) as plane:
        host, port = lone.raft.listen.split(":")
        for knocks in (1, 2):
            with socket.create_connection((host, int(port)), timeout=10) as stranger:
                stranger.sendall(b"GET / HTTP/1.1\r\n\r\n" + b"\xff" * 64)
                assert stranger.recv(4096) is not None
                wait(lambda knocks=knocks: plane.status().raft.peers_cut_off == knocks)  # type: ignore[misc]
