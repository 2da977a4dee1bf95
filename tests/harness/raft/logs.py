"""Fill and reopen Raft logs with small segments."""

from __future__ import annotations

import errno
from pathlib import Path

from heroctl_core.raft.log.entry_log import RaftLog

SEGMENT = 16 * 1024
NO_SPACE = OSError(errno.ENOSPC, "No space left on device")
BROKEN = OSError(errno.EIO, "Input/output error")


def fill(log: RaftLog, count: int, *, term: int = 1, size: int = 300) -> None:
    for index in range(log.last_index + 1, log.last_index + 1 + count):
        log.append(bytes([index % 251]) * size, index, term)


def reopen_log(tmp_path: Path) -> RaftLog:
    log = RaftLog.open(tmp_path / "log", segment_bytes=SEGMENT)
    log.close()
    return log
