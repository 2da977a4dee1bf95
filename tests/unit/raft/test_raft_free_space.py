"""When a node on a full disk tries its log again."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.errors import LogFull
from heroctl_core.raft.log import entry_log
from heroctl_core.raft.log.entry_log import DiskSpaceMonitor


def test_the_log_may_try_again_when_there_is_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Looked at once a second, and never while nothing is missing."""
    found = DiskSpaceMonitor(tmp_path)
    assert not found.has_space_again(0.0)
    found.record_disk_full(LogFull("no space"), 10.0)
    monkeypatch.setattr(entry_log, "_NEEDED_BYTES", 1 << 62)
    assert not found.has_space_again(11.0)
    monkeypatch.setattr(entry_log, "_NEEDED_BYTES", 0)
    assert not found.has_space_again(11.9)
    assert found.has_space_again(12.0)
