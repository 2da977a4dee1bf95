"""Undo the group access that Kubernetes adds to every file of a volume for a pod's `fsGroup`."""

from __future__ import annotations

import logging
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from .. import portable

IDENTITY_FILE: Final = "node.json"  # Every data directory has this file.
RUN_DIRECTORY: Final = "workers"

log = logging.getLogger("heroctl.config")


def is_own(status: os.stat_result) -> bool:
    """Check whether a file belongs to this process's user and to one of its groups."""
    return status.st_uid == os.geteuid() and status.st_gid in (os.getegid(), *os.getgroups())


def reset_data_directory_modes(data_dir: Path) -> None:
    """Remove group access inside `data_dir`, unless it is not a node's data directory."""
    if os.access(data_dir / IDENTITY_FILE, os.F_OK):
        remove_group_access(data_dir)


def remove_group_access(directory: Path) -> None:
    """Make this user's files below `directory` private again, without following links.

    A file that everybody or a foreign group can access is left for its reader to refuse, as is one
    whose mode cannot be changed.
    """
    if portable.IS_WINDOWS:
        return
    count = 0
    with suppress(OSError):
        # Walk by descriptor, because a member of the group could replace a directory with a link.
        for _, subdirectories, files, directory_fd in os.fwalk(directory.resolve()):
            # The run directory names a program to execute. Its mode tells `connect` to distrust it.
            subdirectories[:] = [name for name in subdirectories if name != RUN_DIRECTORY]
            count += sum(_reset_mode(name, directory_fd) for name in (".", *files))
    if count:
        log.warning("removed group access in %s, from %d of its entries", directory, count)


def _reset_mode(name: str, directory_fd: int) -> bool:
    with suppress(OSError), portable.open_entry(name, directory_fd) as entry:
        if entry is not None:
            fd, target = entry
            if _needs_reset(status := os.fstat(fd)):
                os.chmod(target, stat.S_IMODE(status.st_mode) & ~stat.S_IRWXG)  # noqa: PTH101
                return True
    return False


def _needs_reset(status: os.stat_result) -> bool:
    mode = status.st_mode
    if mode & stat.S_IRWXO or not is_own(status):
        return False
    if stat.S_ISDIR(mode):
        return bool(mode & stat.S_IWGRP)  # An operator may let the group list a directory.
    # A second hard link may be outside the directory.
    return stat.S_ISREG(mode) and status.st_nlink == 1 and bool(mode & stat.S_IRWXG)
