"""Lock a data directory, so that only one process uses it."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final, Self

from ...errors import Busy, UsageError
from .. import portable
from ..threads.forks import detect_fork, register_fork_cleanup
from .mounts import NETWORK_FILE_SYSTEMS, detect_file_system
from .names import LOCK_NAME
from .os_errors import wrap_os_errors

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


def require_local_disk(path: Path | str) -> None:
    """Raise UsageError if `path` is on a network file system."""
    with wrap_os_errors("the table of mounted file systems"):
        kind = detect_file_system(path)
    if kind in NETWORK_FILE_SYSTEMS:
        raise UsageError(
            f"{path} is on a network file system ({kind}), whose locks and fsync are not safe",
            hint="put the data directory on a local disk",
        )
