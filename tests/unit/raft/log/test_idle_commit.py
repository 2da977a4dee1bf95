"""The commit index is stored once when the log becomes idle."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core.errors import LogFault
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.log.idle_commit import IdleCommitWriter
from tests.harness.injectors.crash_disk import CrashDisk
from tests.harness.raft.logs import BROKEN, NO_SPACE, SEGMENT, fill, reopen_log


@pytest.fixture
def disk() -> CrashDisk:
    return CrashDisk()


@pytest.fixture
def log(tmp_path: Path, disk: CrashDisk) -> Iterator[RaftLog]:
    with closing(RaftLog.create(tmp_path / "log", segment_bytes=SEGMENT, disk=disk)) as log:
        fill(log, 3)
        log.sync()
        log.set_commit(log.last_index)
        disk.operations.clear()
        yield log


def test_idle_log_is_synced_once(tmp_path: Path, log: RaftLog, disk: CrashDisk) -> None:
    writer = IdleCommitWriter(1.0)
    writer.record_sync(0.01, 0.0)
    assert [now_s for now_s in range(10) if writer.sync_if_due(log, now_s)] == [1]
    assert disk.operations == ["write", "sync_data"]
    assert reopen_log(tmp_path).commit_index == log.last_index


@pytest.mark.parametrize(("sync_s", "pause_s"), [(0.01, 0.9), (0.6, 60)], ids=["busy", "slow"])
def test_busy_or_slow_disk_gets_no_extra_sync(
    log: RaftLog, disk: CrashDisk, sync_s: float, pause_s: float
) -> None:
    writer = IdleCommitWriter(1.0)
    for number in range(10):
        writer.record_sync(sync_s, number * pause_s)
        writer.sync_if_due(log, (number + 1) * pause_s)
    assert disk.operations == []


def test_full_disk_is_tried_once_without_an_error(log: RaftLog, disk: CrashDisk) -> None:
    writer = IdleCommitWriter(1.0)
    disk.fail["write"] = NO_SPACE
    assert not any(writer.sync_if_due(log, now_s) for now_s in range(10))
    assert disk.operations == ["write"]
    assert not log.dirty


def test_failed_sync_is_fatal(log: RaftLog, disk: CrashDisk) -> None:
    disk.fail["sync_data"] = BROKEN
    with pytest.raises(LogFault):
        IdleCommitWriter(1.0).sync_if_due(log, 0.0)
