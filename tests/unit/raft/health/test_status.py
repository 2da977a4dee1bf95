"""Tests for the status that a node publishes."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.raft.runtime import RaftSettings, Runtime
from tests.harness.clock import ManualClock


def test_mode_start_time_is_never_in_the_future(tmp_path: Path) -> None:
    """Otherwise a clock that was set back would delay the read-only alert."""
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


@pytest.mark.process
def test_each_mode_or_leader_change_is_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.INFO, "heroctl.raft"), ControlPlane.open(data_dir=tmp_path) as cp:
        cp.jobs.put("web", {})
    mode_lines = [line for line in caplog.messages if line.startswith("mode ")]
    assert mode_lines[-1] == "mode NORMAL, leader node-1, term 1"
    assert len(mode_lines) == len(set(mode_lines))
