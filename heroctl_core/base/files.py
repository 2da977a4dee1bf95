"""Atomic file writes, reading of private files, and directory locks.

A file is written atomically in four steps: write NAME.partial, fsync it, rename it, and fsync the
directory. An OS error becomes a FileFault that names the file. This module does not depend on any
file format.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from .. import limits
from ..errors import Busy, FileFault, UsageError
from ..interpreter import is_dedicated_process
from . import portable
from .access_advice import advise_handover, advise_service_access
from .forks import detect_fork, register_fork_cleanup
from .formatting import shell_quote
from .hidden_values import HiddenBytes
from .mounts import NETWORK_FILE_SYSTEMS, detect_file_system, is_accessible_to_others

PARTIAL_SUFFIX: Final = ".partial"
LOCK_NAME: Final = "lock"
UNSYNCED_BYTES_MAX: Final = limits.MIB  # An fsync of another file may have to wait for these.
_SYSTEMD_UNIT: Final = "heroctl-server.service"
_MAX_LINKS: Final = 40  # the longest chain of links that Linux follows
SAFETY_COPY_PREFIX: Final = "before-restore-"  # The file name prefix of safety copies.
KEPT_COPIES: Final = 3
KEPT_S: Final = 7 * 24 * 3600
MIN_FREE_FRACTION: Final = 0.1
AMPLE_FREE_BYTES: Final = 5 * 1024**3  # This much free space is enough on a disk of any size.

# The errors of link(2) on a file system without hard links. Windows reports EINVAL.
_NO_HARD_LINKS: Final = (errno.EPERM, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK, errno.EINVAL)
# A sandbox may deny a parent directory that its mode allows, and some file systems cannot sync one.
_CANNOT_SYNC: Final = (errno.EACCES, errno.EPERM, errno.EINVAL, errno.ENOTSUP, errno.EROFS)
_OWNER_HINT: Final = "run the command as the user who owns the path, or choose another path"
_HINTS: Final = {
    errno.ENOSPC: "free some space or choose another directory, then try again",
    errno.EDQUOT: "this user's disk quota is exhausted: free some space, then try again",
    errno.EROFS: "the file system is mounted read-only: choose another directory",
    errno.EPERM: _OWNER_HINT,
    errno.ENOENT: "check the path",
    errno.EIO: "the disk reports errors: check the kernel log and use another disk",
}


@contextmanager
def wrap_os_errors(path: Path | str) -> Iterator[None]:
    """Convert an OSError raised in this block to a FileFault that names `path`."""
    try:
        yield
    except OSError as error:
        text = error.strerror or str(error)
        hint = advise_access(path) if error.errno == errno.EACCES else _HINTS.get(error.errno or 0)
        raise FileFault(f"{path}: {text.lower()}", hint=hint) from error


def advise_access(path: str | os.PathLike[str], *, through_group: bool = False) -> str:
    """Return the hint for a denied path. `advise_service_access` describes `through_group`."""
    if not through_group and (advice := advise_handover(Path(path), LOCK_NAME)):
        return advice
    if is_dedicated_process():
        return advise_service_access(Path(path), through_group=through_group)
    return _OWNER_HINT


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
        """Check whether NAME.partial still refers to the file that this object is writing."""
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


def read_private_file(path: Path | str, *, max_bytes: int, any_mode: bool = False) -> bytes:
    """Read a file that only its owner may access, or raise FileFault with a chmod hint.

    `any_mode` skips the permission check. Use it for directories that are private themselves, such
    as systemd's credentials directory.
    """
    with wrap_os_errors(path), open(path, "rb", opener=_open_without_blocking) as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise FileFault(f"{path} is not a regular file", hint="check the path")
        if not any_mode and is_accessible_to_others(path, status):
            mode = stat.S_IMODE(status.st_mode)
            raise FileFault(
                f"{path} can be read or written by others (mode {mode:04o}, must be 0600)",
                hint=_advise_private_mode(Path(path), status.st_uid),
            )
        data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        data = HiddenBytes(data)
        raise FileFault(f"{path} has more than {max_bytes} bytes", hint="check the path")
    return data


def _open_without_blocking(path: str, flags: int) -> int:
    """Open a file for `open`, which unlike `os.fdopen` closes it again if it is a directory."""
    return os.open(path, flags | portable.O_NONBLOCK)


def _advise_private_mode(path: Path, owner: int) -> str:
    command = f"chmod 600 {shell_quote(path)}"
    if (user := os.geteuid()) in (0, owner):
        return command
    return (
        f"it belongs to user {owner:d}: make user {user:d} its owner (in a data directory, "
        f"the owner of everything), then run: {command}"
    )


_locked_directories: Final[set[Path]] = set()  # Those that this process has locked.


class DirLock:
    """A directory lock, held until `release` or process exit. Forks do not inherit it."""

    def __init__(self, path: Path, fd: int) -> None:
        self.path = path
        self._fd = fd
        self._directory = path.resolve()
        register_fork_cleanup(self)
        _locked_directories.add(self._directory)

    def release(self) -> None:
        """Release the lock. A second call does nothing."""
        detect_fork()
        if self._fd >= 0:
            # The file is kept: after an unlink, two processes could lock different files with that
            # name.
            os.ftruncate(self._fd, 0)
            self.reset_after_fork()

    def reset_after_fork(self) -> None:
        """Close the descriptor in a forked child, so that the lock ends when the parent exits."""
        if self._fd >= 0:
            _locked_directories.discard(self._directory)
            os.close(self._fd)
            self._fd = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


def lock_dir(path: Path | str) -> DirLock:
    """Lock a data directory, or raise Busy with the name of the process that holds it.

    Network file systems are rejected, because two machines could both acquire the lock.
    """
    portable.require_posix("opening a data directory")
    directory = Path(path)
    require_local_disk(directory)
    detect_fork()
    lock_file = directory / LOCK_NAME
    with wrap_os_errors(lock_file):
        fd = os.open(lock_file, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        if not portable.try_lock(fd):
            owner = os.pread(fd, 256, 0).decode(errors="replace").split()
            os.close(fd)
            raise _build_in_use_error(directory, owner)
        try:
            os.ftruncate(fd, 0)
            os.pwrite(fd, f"{os.getpid()} {_get_program_name()}\n".encode(), 0)
        except OSError:
            os.close(fd)  # Otherwise this process would keep the directory locked until it exits.
            raise
    return DirLock(directory, fd)


def describe_lock_holder(directory: Path) -> str | None:
    """Describe the process that has a data directory open, such as `uvicorn (pid 7817)`.

    Return None if there is no such process or the lock file does not identify it. Use the result
    only in messages: this function reads the lock file but does not try the lock, which could
    disturb a process that is acquiring it.
    """
    try:
        pid, program = (directory / LOCK_NAME).read_text().split()
    except (OSError, ValueError):
        return None
    is_running = pid.isdecimal() and portable.is_process_running(int(pid))
    return f"{program} (pid {pid})" if is_running else None


def _get_program_name() -> str:
    """Return the name of this program. For `python -m service`, that is the package name."""
    path = Path(sys.argv[0] or "python")
    name = path.parent.name if path.name == "__main__.py" else path.name
    return name.replace(" ", "-")


def _build_in_use_error(directory: Path, owner: list[str]) -> Busy:
    if directory.resolve() in _locked_directories:
        return Busy(
            f"{directory} is in use by this process (pid {os.getpid()}), which opened it earlier",
            hint="close that control plane first, as in cp.close(); in a notebook, use connect(), "
            "which can be called again",
        )
    process = f"{owner[1]} (pid {owner[0]})" if len(owner) == 2 else "another process"
    return Busy(
        f"{directory} is in use by {process}",
        hint="stop that process first, or send the command to it through --addr or its socket",
    )


def is_nearly_full(free_bytes: int, total_bytes: int) -> bool:
    """Check whether a disk is so low on free space that the operator should act."""
    return free_bytes < min(total_bytes * MIN_FREE_FRACTION, AMPLE_FREE_BYTES)


def require_local_disk(path: Path | str) -> None:
    """Raise UsageError if `path` is on a network file system."""
    with wrap_os_errors("the table of mounted file systems"):
        kind = detect_file_system(path)
    if kind in NETWORK_FILE_SYSTEMS:
        raise UsageError(
            f"{path} is on a network file system ({kind}), whose locks and fsync are not safe",
            hint="put the data directory on a local disk",
        )


def select_expired_safety_copies(paths: Iterable[Path]) -> list[Path]:
    """Return the safety copies of earlier states that are old enough to delete.

    The newest three copies are kept, as are all copies from the last week.
    """
    copies = sorted(paths, key=lambda path: path.stat().st_mtime, reverse=True)
    oldest_s = time.time() - KEPT_S
    return [path for path in copies[KEPT_COPIES:] if path.stat().st_mtime < oldest_s]


def has_systemd_unit() -> bool:
    """Check whether HeroCtl's systemd unit is installed on this machine, for use in hints."""
    directories = ("/etc/systemd/system", "/usr/lib/systemd/system")
    return any(Path(directory, _SYSTEMD_UNIT).exists() for directory in directories)


@cache
def runs_in_systemd_unit() -> bool:
    """Check whether this process runs in HeroCtl's systemd unit, for use in hints."""
    return _SYSTEMD_UNIT in (portable.read_proc("self/cgroup") or "")
