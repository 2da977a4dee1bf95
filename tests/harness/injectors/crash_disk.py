"""A disk that simulates power cuts: it uses real files, but can undo unsynced changes.

It is for testing code that writes through raft/log/disk.py. The model is pessimistic: any subset of
the 4 KiB pages of an unsynced write may be lost, and any rename, creation or unlink may be undone
until its directory is synced.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Final

from heroctl_core.raft.log.disk import Disk

PAGE: Final = 4096


class PowerCut(Exception):
    """The simulated machine lost power. Raised by the chosen operation and all later ones."""


class CrashDisk(Disk):
    """A disk that records its operations and can lose power or fail at a chosen one."""

    def __init__(self, *, stop_at: int | None = None) -> None:
        self.operations: list[str] = []
        self.stop_at = stop_at
        self.fail: dict[str, OSError] = {}  # Errors by operation name; raised until removed.
        self._paths: dict[int, Path] = {}
        self._writes: list[tuple[Path, int, bytes]] = []  # Each with the overwritten bytes.
        self._directory_changes: list[
            tuple[Path, Callable[[], None]]
        ] = []  # (directory, undo function)
        self._unlinks: list[tuple[Path, bytes]] = []

    def _begin_operation(self, operation: str) -> None:
        if self.stop_at is not None and len(self.operations) >= self.stop_at:
            raise PowerCut(operation)
        self.operations.append(operation)
        if operation in self.fail:
            raise self.fail[operation]

    def create(self, path: Path, size_bytes: int) -> int:
        self._begin_operation("create")
        existed = path.exists()
        fd = super().create(path, size_bytes)
        self._paths[fd] = path
        if not existed:
            self._directory_changes.append((path.parent, lambda: path.unlink(missing_ok=True)))
        return fd

    def open(self, path: Path) -> int:
        fd = super().open(path)
        self._paths[fd] = path
        return fd

    def write(self, fd: int, data: bytes, offset: int) -> None:
        self._begin_operation("write")
        path = self._paths[fd]
        with path.open("rb") as file:
            file.seek(offset)
            self._writes.append((path, offset, file.read(len(data))))
        super().write(fd, data, offset)

    def sync_data(self, fd: int) -> None:
        self._begin_operation("sync_data")
        self._mark_synced(fd)

    def sync(self, fd: int) -> None:
        self._begin_operation("sync")
        self._mark_synced(fd)

    def _mark_synced(self, fd: int) -> None:
        path = self._paths[fd]
        self._writes = [write for write in self._writes if write[0] != path]

    def rename(self, source: Path, target: Path) -> None:
        self._begin_operation("rename")
        super().rename(source, target)
        self._paths = {fd: target if path == source else path for fd, path in self._paths.items()}
        self._directory_changes.append((target.parent, lambda: _undo_rename(source, target)))

    def unlink(self, path: Path) -> None:
        self._begin_operation("unlink")
        if path.exists():
            self._unlinks.append((path, path.read_bytes()))
        super().unlink(path)

    def delete_in_background(self, path: Path) -> bool:
        """Delete the file immediately, so that the order of operations is deterministic."""
        self.unlink(path)
        return True

    def sync_directory(self, path: Path) -> None:
        self._begin_operation("sync_folder")
        self._directory_changes = [name for name in self._directory_changes if name[0] != path]
        self._unlinks = [unlink for unlink in self._unlinks if unlink[0].parent != path]

    def close(self, fd: int) -> None:
        self._paths.pop(fd, None)
        super().close(fd)

    def power_cut(self, rng: random.Random) -> None:
        """Undo a random part of the unsynced changes. The log must not be used afterwards."""
        for fd in list(self._paths):
            self.close(fd)
        for path, offset, before in reversed(self._writes):
            if path.exists():
                _tear_write(path, offset, before, rng)
        # Undo directory changes newest first, because later ones depend on earlier ones.
        for _ in range(rng.randint(0, len(self._directory_changes))):
            self._directory_changes.pop()[1]()
        for path, content in self._unlinks:
            if rng.random() < 0.5:
                path.write_bytes(content)
        self._writes = []
        self._directory_changes = []
        self._unlinks = []


def _undo_rename(source: Path, target: Path) -> None:
    if target.exists():
        target.rename(source)


def _tear_write(path: Path, offset: int, before: bytes, rng: random.Random) -> None:
    """Revert a random subset of the pages of a write."""
    with path.open("r+b") as file:
        at = 0
        while at < len(before):
            size = min(PAGE - (offset + at) % PAGE, len(before) - at)
            if rng.random() < 0.5:
                file.seek(offset + at)
                file.write(before[at : at + size])
            at += size
