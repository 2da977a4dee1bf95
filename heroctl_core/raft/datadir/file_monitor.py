"""Detect that a running node's data directory, or a file that it needs, was removed.

Linux lets a process keep writing to a deleted file, so nothing else would fail before the next
start. The log checks its open segment on every sync; everything else is checked here.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ...base.files.names import LOCK_NAME
from ...errors import NodeFault
from ..consensus.node import RaftNode
from ..log.segments import describe_lost_file
from .directory import DataDirectory
from .identity import IDENTITY_FILE

_CHECK_EVERY_S: Final = 1.0


class FileMonitor:
    """Checks the files of one open data directory once a second, on the engine's thread."""

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._lock_path = directory.path / LOCK_NAME
        self._directory_id = _get_file_id(directory.path)
        self._lock_id = _get_file_id(self._lock_path)
        self._next_check_s = 0.0

    def check_if_due(self, node: RaftNode | None, now_s: float) -> None:
        """Check the directory and, while `node` is open, every file that a restart needs.

        Raises:
            FileLost: A file is gone, and the node cannot write it again.
            NodeFault: The directory itself is gone.
        """
        if now_s < self._next_check_s:
            return
        self._next_check_s = now_s + _CHECK_EVERY_S
        self.check_directory_not_replaced()
        if node is None:
            return
        log = node.log
        log.check_open_segment_not_replaced()
        if _get_file_id(self._lock_path) != self._lock_id:
            raise describe_lost_file(self._lock_path)
        root = self._directory.path
        generation = self._directory.generation_directory
        needed = [
            root / IDENTITY_FILE,
            root / "CURRENT",
            generation / "header.json",
            *log.segment_paths,
        ]
        for path in needed:
            if _get_file_id(path) is None:
                raise describe_lost_file(path)
        if log.dump is not None:
            _check_raft_snapshot(node, generation / "dumps" / log.dump.name)

    def check_directory_not_replaced(self) -> None:
        """Raise NodeFault if the path no longer leads to the directory that this node locked."""
        if _get_file_id(self._directory.path) != self._directory_id:
            raise NodeFault(
                f"the data directory {self._directory.path} was deleted, moved or replaced while "
                "the node was running",
                hint="move it back and start the node; if it is lost, start a cluster member with "
                "an empty directory, or restore a backup: heroctl snapshot restore FILE",
            )


def _check_raft_snapshot(node: RaftNode, path: Path) -> None:
    """Have a missing Raft snapshot written again, or raise FileLost.

    A member that withdrew instead could cost its cluster the quorum. A node without other members
    does withdraw, because no disk could recover the writes that it acknowledged in the meantime.
    """
    if _get_file_id(path) is not None:
        return
    error = describe_lost_file(path)
    can_write = node.suspended is None and node.compaction.dumps.write_error is None
    if not can_write or len(node.configuration.members) == 1:
        raise error
    node.compaction.replace_damaged_dump(error.message)


def _get_file_id(path: Path) -> tuple[int, int] | None:
    """Return the device and inode of `path`, or None if it cannot be reached."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_dev, status.st_ino
