"""Write files and create directories atomically and durably.

A file is written in four steps: write NAME.partial, fsync it, rename it, and fsync the directory.
This module does not depend on any file format.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from ... import limits
from ...errors import Busy, UsageError
from .. import portable
from .names import PARTIAL_SUFFIX
from .os_errors import wrap_os_errors

UNSYNCED_BYTES_MAX: Final = limits.MIB  # An fsync of another file may have to wait for these.
_MAX_LINKS: Final = 40  # the longest chain of links that Linux follows

# The errors of link(2) on a file system without hard links. Windows reports EINVAL.
_NO_HARD_LINKS: Final = (errno.EPERM, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK, errno.EINVAL)
# A sandbox may deny a parent directory that its mode allows, and some file systems cannot sync one.
_CANNOT_SYNC: Final = (errno.EACCES, errno.EPERM, errno.EINVAL, errno.ENOTSUP, errno.EROFS)


def fsync_dir(path: Path | str) -> None:
    """Fsync a directory so that changes to its entries are durable."""
    with wrap_os_errors(path):
        portable.sync_directory(path)


def create_directory(path: Path) -> None:
    """Durably create a private directory and its missing parents, unless it exists."""
    with wrap_os_errors(path):
        if path.is_dir():
            return
        path.mkdir(mode=0o700, parents=True, exist_ok=True)  # The workers of `connect` race here.
    fsync_parents(path)


def fsync_parents(path: Path) -> None:
    """Make the name of `path` durable, and those of its parents on the same file system."""
    with wrap_os_errors(path):
        device = path.stat().st_dev
        for parent in path.resolve().parents:
            try:
                if parent.stat().st_dev != device:
                    return
                portable.sync_directory(parent)
            except OSError as error:
                if error.errno not in _CANNOT_SYNC:
                    raise


def write_all(fd: int, data: bytes | memoryview) -> None:
    """Write all of `data` to `fd`, continuing after short writes."""
    written = os.write(fd, data)
    while written < len(data):
        written += os.write(fd, memoryview(data)[written:])


def is_descriptor_link(path: Path) -> bool:
    """Return whether `path` is a link to a file descriptor, as /dev/stdout is."""
    for _ in range(_MAX_LINKS):
        if not path.is_symlink():
            break
        path = path.parent / path.readlink()
        if path.parent.name == "fd" and path.name.isdecimal():
            return True
    return False


class AtomicFile:
    """A context manager that creates a file atomically, or not at all if the block raises.

    Data goes to NAME.partial, which is locked while it is written. A second writer of the same name
    gets Busy, and a partial file left by a killed writer is replaced. Without `overwrite`, an
    existing file is kept and causes a UsageError, even if it appears during the write.
    """

    def __init__(self, path: Path | str, *, mode: int = 0o600, overwrite: bool = True) -> None:
        self.path = Path(path)
        if not self.path.name or self.path.parts[0] == "~" or "\0" in str(path):
            raise UsageError(
                f"{str(path)!r} is not a file name",
                hint="specify a file name; ~ is expanded only by a shell",
            )
        self.partial = self.path.with_name(self.path.name + PARTIAL_SUFFIX)
        self._mode = mode
        self._overwrite = overwrite
        self._unsynced_bytes = 0
        self.fd = -1

    def __enter__(self) -> Self:
        with wrap_os_errors(self.path):
            if self.path.is_dir():
                raise UsageError(f"{self.path} is a directory", hint="specify a file name")
            if is_descriptor_link(self.path) or (self.path.exists() and not self.path.is_file()):
                # The rename could otherwise replace /dev/null with a regular file for all programs.
                raise UsageError(f"{self.path} is not a regular file", hint="specify a file name")
            self._check_target_absent()
            self.fd = self._create_partial_file()
        return self

    def write(self, data: bytes | memoryview) -> None:
        """Append all of `data`, syncing at regular intervals.

        If a whole archive were synced at the end, the Raft log's next fsync would have to wait for
        it.
        """
        with wrap_os_errors(self.path):
            write_all(self.fd, data)
            self._unsynced_bytes += len(data)
            if self._unsynced_bytes >= UNSYNCED_BYTES_MAX:
                portable.sync_data(self.fd)
                self._unsynced_bytes = 0

    def keep_owner(self) -> None:
        """Give the new file the user and group of the one that it replaces, as far as allowed."""
        with wrap_os_errors(self.path):
            if portable.IS_WINDOWS or not self.path.exists():
                return
            old = self.path.stat()
            for owner in ((old.st_uid, -1), (-1, old.st_gid)):
                with suppress(PermissionError):  # Only root may give a file away.
                    os.fchown(self.fd, *owner)

    def sync(self) -> None:
        """Sync the data written so far and evict it from the page cache, so reads hit the disk."""
        with wrap_os_errors(self.path):
            portable.sync_file(self.fd)
            portable.evict_from_page_cache(self.fd)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if error is None:
                with wrap_os_errors(self.path):
                    portable.sync_file(self.fd)
                    self._close_early_on_windows()
                    self._move_into_place()
        finally:
            self._close_early_on_windows()
            self._discard_partial_file()
            if self.fd >= 0:
                os.close(self.fd)
        if error is None:
            fsync_dir(self.path.parent)

    def _close_early_on_windows(self) -> None:
        """Close the file on Windows, which cannot rename or delete an open file."""
        if portable.IS_WINDOWS and self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    def _create_partial_file(self) -> int:
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | portable.O_BINARY
        try:
            fd = os.open(self.partial, flags, self._mode)
        except FileExistsError:
            self._remove_stale_partial_file()
            fd = os.open(self.partial, flags, self._mode)
        self._partial_status = os.fstat(fd)
        if portable.IS_WINDOWS:  # The open file needs no lock, because it cannot be deleted.
            return fd
        if not portable.try_lock(fd):
            os.close(fd)
            raise self._build_busy_error()
        os.fchmod(fd, self._mode)  # This overrides the umask.
        return fd

    def _remove_stale_partial_file(self) -> None:
        """Delete the partial file of a dead writer, or raise Busy if the writer is still active.

        A file or link that another user planted there, as is possible in /tmp, is unlinked and
        never written to.
        """
        with self._open_existing_partial_file() as fd:
            if fd is not None and not portable.try_lock(fd):
                raise self._build_busy_error()
            self.partial.unlink(missing_ok=True)

    @contextmanager
    def _open_existing_partial_file(self) -> Iterator[int | None]:
        if portable.IS_WINDOWS:
            yield None
            return
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        try:
            fd = os.open(self.partial, flags)
        except OSError as error:
            if error.errno not in (errno.ELOOP, errno.ENOENT, errno.EACCES, errno.ENXIO):
                raise
            yield None
            return
        try:
            yield fd
        finally:
            os.close(fd)

    def _move_into_place(self) -> None:
        if not self._owns_partial_file():
            raise self._build_busy_error()
        if self._overwrite:
            self.partial.replace(self.path)
            return
        try:
            os.link(self.partial, self.path)  # Unlike a rename, a link never replaces a file.
        except FileExistsError:
            self._check_target_absent()
            raise
        except OSError as error:
            if error.errno not in _NO_HARD_LINKS:
                raise
            # This is the closest equivalent on a file system without hard links.
            self._check_target_absent()
            self.partial.rename(self.path)

    def _discard_partial_file(self) -> None:
        """Unlink the partial file, unless it has already been renamed."""
        try:
            if self._owns_partial_file():
                self.partial.unlink()
        except OSError:
            pass  # The next writer replaces it, and the exception in progress matters more.

    def _owns_partial_file(self) -> bool:
        try:
            partial_status = os.lstat(self.partial)
        except OSError:
            return False
        return os.path.samestat(partial_status, self._partial_status)

    def _check_target_absent(self) -> None:
        if not self._overwrite and os.path.lexists(self.path):
            raise UsageError(
                f"{self.path} already exists",
                hint="choose another name, or pass --overwrite if the command has that option",
            )

    def _build_busy_error(self) -> Busy:
        return Busy(f"another process is writing {self.path}", hint="wait until it has finished")


def write_atomic(
    path: Path | str, data: bytes | memoryview, *, mode: int = 0o600, overwrite: bool = True
) -> None:
    """Write `data` to `path` atomically and durably. A failed write leaves `path` unchanged."""
    with AtomicFile(path, mode=mode, overwrite=overwrite) as file:
        file.write(data)
