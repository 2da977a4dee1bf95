"""What a node publishes of itself."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.raft.runtime import RaftSettings, Runtime
from tests.harness.clock import ManualClock


def test_a_mode_did_not_begin_in_the_future(tmp_path: Path) -> None:
    """Where the clock went back: else nobody would hear for that long that a node is read-only."""
    clock = ManualClock()
    folder = DataDirectory.open(tmp_path / "data", node_name="node-1", cluster_name="test")
    runtime = Runtime(folder, RaftSettings("node-1", "test", "key"), clock, PeerCredentials(b"key"))
    began_ms = clock.time_ms()
    clock.advance(60)
    runtime.publish_status()
    assert runtime.status().mode_since_ms == began_ms
    clock.set_time_ms(began_ms - 86_400_000)
    runtime.publish_status()
    assert runtime.status().mode_since_ms == clock.time_ms()
    runtime.close()


def test_the_log_says_who_leads(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Once for each change: afterwards it is all that tells when a cluster had no leader."""
    with caplog.at_level(logging.INFO, "heroctl.raft"), ControlPlane.open(data_dir=tmp_path) as cp:
        cp.jobs.put("web", {})
    told = [line for line in caplog.messages if line.startswith("mode ")]
    assert told[-1] == "mode NORMAL, leader node-1, term 1"
    assert len(told) == len(set(told))
