"""Tests for the log's file operations."""

from __future__ import annotations

import os
import sys
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core.raft.log.disk import Disk
from heroctl_core.raft.log.entry_log import RaftLog
from tests.harness.injectors.refused_threads import refuse_threads
from tests.harness.raft.logs import SEGMENT, fill


def test_file_is_deleted_even_if_no_thread_can_start(tmp_path: Path) -> None:
    path = tmp_path / "segment"
    path.touch()
    disk = Disk()
    with refuse_threads():
        assert disk.delete_in_background(path)
    disk.wait_for_deletion()
    assert not path.exists()


@pytest.mark.skipif(sys.platform != "linux", reason="other systems use other calls")
def test_new_segment_its_name_and_its_entries_reach_the_real_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk that simulates power cuts replaces these system calls, so it cannot check them."""
    synced: list[Path] = []

    def record_sync(fd: int) -> None:
        path = Path(f"/proc/self/fd/{fd}").readlink()
        if path.is_relative_to(tmp_path):
            synced.append(path)

    monkeypatch.setattr(os, "fsync", record_sync)
    with closing(RaftLog.create(tmp_path, segment_bytes=SEGMENT)) as log:
        [segment] = log.segment_paths
        assert synced[:2] == [segment.with_suffix(".segment.new"), tmp_path]
        synced.clear()
        monkeypatch.setattr(os, "fdatasync", record_sync)
        fill(log, 1)
        log.sync()
        assert synced == [segment]
