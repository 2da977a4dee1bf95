"""Tests for resuming the log after a full disk."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.errors import LogFull
from heroctl_core.raft.log import disk_space
from heroctl_core.raft.log.disk_space import DiskSpaceMonitor


def test_free_space_is_polled_once_a_second_after_disk_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monitor = DiskSpaceMonitor(tmp_path)
    assert not monitor.has_space_again(0.0)
    monitor.record_disk_full(LogFull("no space"), 10.0)
    monkeypatch.setattr(disk_space, "_NEEDED_BYTES", 1 << 62)
    assert not monitor.has_space_again(11.0)
    monkeypatch.setattr(disk_space, "_NEEDED_BYTES", 0)
    assert not monitor.has_space_again(11.9)
    assert monitor.has_space_again(12.0)
