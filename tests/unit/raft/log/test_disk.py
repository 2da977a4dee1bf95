"""Tests for the log's file operations."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.raft.log.disk import Disk
from tests.harness.injectors.refused_threads import refuse_threads


def test_file_is_deleted_even_if_no_thread_can_start(tmp_path: Path) -> None:
    path = tmp_path / "segment"
    path.touch()
    disk = Disk()
    with refuse_threads():
        assert disk.delete_in_background(path)
    disk.wait_for_deletion()
    assert not path.exists()
