"""Give the files that root writes in a service's directory to that service's user.

A new owner is durable only after the file is synced. A file should also get its owner before it
takes effect, because after a power failure the service may start before root does anything else.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from .. import portable
from .atomic import AtomicFile
from .os_errors import wrap_os_errors

_REFUSALS: Final = (errno.EPERM, errno.EACCES, errno.EINVAL, errno.ENOTSUP, errno.ENOSYS)


def chown_to_match_owner(path: Path | str, like: Path | str) -> None:
    """Recursively and durably give `path` to the owner of `like`, if running as root.

    Symbolic links are not followed. Files with several hard links are skipped, because another link
    may be outside the directory.
    """
    if not _is_root():
        return
    with wrap_os_errors(path):
        owner = Path(like).stat()
        _chown_entry(os.fspath(path), owner)
        # Walk by descriptor, because the owner could replace a directory with a link during the
        # walk.
        for _, names, files, directory_fd in os.fwalk(path):
            for name in (*names, *files):
                try:
                    _chown_entry(name, owner, directory_fd)
                except FileNotFoundError:
                    pass  # It was a partial file of another process that works in the directory.


def ensure_subdirectory(path: Path) -> None:
    """Create a private directory if it is missing. Root gives it to the owner of its parent.

    Root also hands over an existing directory that it still owns, as after an interrupted call.
    The parent is not synced.
    """
    with wrap_os_errors(path):
        path.mkdir(mode=0o700, exist_ok=True)
        if _is_root() and path.lstat().st_uid == 0 and (owner := path.parent.stat()).st_uid != 0:
            with _allow_refusal():
                _chown_entry(os.fspath(path), owner)


def write_owned_file(path: Path, data: bytes) -> None:
    """Write a private file atomically and durably. Root gives it to the owner of its directory."""
    with AtomicFile(path) as file:
        if _is_root():
            with wrap_os_errors(path), _allow_refusal():
                owner = path.parent.stat()
                os.fchown(file.fd, owner.st_uid, owner.st_gid)
        file.write(data)


@contextmanager
def _allow_refusal() -> Iterator[None]:
    """Let a node run as root in a container that may not give files away, or not to this user."""
    try:
        yield
    except OSError as error:
        if error.errno not in _REFUSALS:
            raise


def _is_root() -> bool:
    return not portable.IS_WINDOWS and os.geteuid() == 0


def _chown_entry(name: str, owner: os.stat_result, directory_fd: int | None = None) -> None:
    # Use a descriptor, because the owner could meanwhile replace the entry with a hard link to one
    # of root's files.
    with portable.open_entry(name, directory_fd) as entry:
        if entry is None:
            return
        fd, target = entry
        status = os.fstat(fd)
        if stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
            return
        if (status.st_uid, status.st_gid) == (owner.st_uid, owner.st_gid):
            return
        os.chown(target, owner.st_uid, owner.st_gid)
        if stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode):
            portable.sync_entry(target)
