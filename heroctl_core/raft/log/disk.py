"""The log's file operations, one method each, so that tests can inject faults into any.

This module knows nothing about segments or frames. `tests/harness/injectors/crash_disk.py`
implements the same interface with simulated power failures.
"""

from __future__ import annotations

import os
import threading
from pathlib import Path

from ...base import portable
from ...base.threads.starts import start_or_run


class Disk:
    """File operations on the real disk. Methods raise OSError as the system calls do."""

    _delete_thread: threading.Thread | None = None
    _delete_error: OSError | None = None

    def create(self, path: Path, size_bytes: int) -> int:
        """Create a zero-filled, preallocated file and return its descriptor."""
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            portable.preallocate(fd, size_bytes)
        except OSError:
            os.close(fd)
            raise
        return fd

    def open(self, path: Path) -> int:
        """Open an existing file for writing and return its descriptor."""
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)

    def write(self, fd: int, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`, retrying after short writes."""
        written = os.pwrite(fd, data, offset)
        while written < len(data):
            written += os.pwrite(fd, memoryview(data)[written:], offset + written)

    def get_free_bytes(self, fd: int) -> int:
        """Return the free space on the disk of an open file, or 0 if it is unknown."""
        try:
            status = os.fstatvfs(fd)
        except OSError:
            return 0
        return status.f_bavail * status.f_frsize

    def sync_data(self, fd: int) -> None:
        portable.sync_data(fd)

    def sync(self, fd: int) -> None:
        portable.sync_file(fd)

    def rename(self, source: Path, target: Path) -> None:
        source.rename(target)

    def unlink(self, path: Path) -> None:
        path.unlink(missing_ok=True)

    def delete_in_background(self, path: Path) -> bool:
        """Start deleting a file in the background, since freeing 16 MiB takes milliseconds.

        Returns False if the previous deletion is still running, and raises its error if it failed.
        """
        if self._delete_thread is not None and self._delete_thread.is_alive():
            return False
        if self._delete_error is not None:
            raise self._delete_error
        self._delete_thread = threading.Thread(
            target=self._delete_and_record_error, args=(path,), daemon=True
        )
        start_or_run(self._delete_thread)
        return True

    def _delete_and_record_error(self, path: Path) -> None:
        try:
            self.unlink(path)
        except OSError as error:
            self._delete_error = error

    def wait_for_deletion(self) -> None:
        if self._delete_thread is not None and self._delete_thread.is_alive():
            self._delete_thread.join()

    def sync_directory(self, path: Path) -> None:
        portable.sync_directory(path)

    def close(self, fd: int) -> None:
        os.close(fd)
