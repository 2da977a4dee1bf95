"""Find out how much memory this process may use: the machine's, or less in a control group.

A container's limit and a systemd unit's `MemoryMax` are both limits of a control group (cgroup).
`MemoryHigh` counts too, because the kernel slows a process down severely above it.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from functools import lru_cache
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from . import portable
from .deferred import LazyPattern
from .files.mounts import unescape_mount_path

_REFRESH_S: Final = 5
_V1_INHERITED_LIMIT: Final = LazyPattern(r"^hierarchical_memory_limit (\d+)$", re.MULTILINE)


class MemoryLimit(NamedTuple):
    """What is known about the memory of a process.

    Attributes:
        at_most_bytes: The lowest limit that could be read, or None if there is none.
        is_exact: Whether every limit could be read. Otherwise the real one may be lower.
    """

    at_most_bytes: int | None = None
    is_exact: bool = False

    @property
    def exact_bytes(self) -> int | None:
        return self.at_most_bytes if self.is_exact else None


def get_memory_limit() -> MemoryLimit:
    """Return this process's limit. It is read again every few seconds, because it can change."""
    return _read_own_limit(int(time.monotonic() // _REFRESH_S))


@lru_cache(maxsize=1)
def _read_own_limit(_period: int) -> MemoryLimit:
    machine_bytes = _read_machine_bytes()
    if not portable.IS_LINUX:
        return MemoryLimit(machine_bytes, is_exact=True)
    groups = portable.read_proc("self/cgroup") or ""
    mounts = portable.read_proc("self/mountinfo") or ""
    return read_memory_limit(machine_bytes, groups, mounts)


def _read_machine_bytes() -> int | None:
    # In an LXC container, only this file shows the container's share.
    if total := re.search(r"MemTotal: +(\d+) kB", portable.read_proc("meminfo") or ""):
        return int(total[1]) * 1024
    with suppress(OSError, ValueError):
        if (pages := os.sysconf("SC_PHYS_PAGES")) > 0:
            return pages * os.sysconf("SC_PAGE_SIZE")
    return None


def read_memory_limit(machine_bytes: int | None, groups: str, mounts: str) -> MemoryLimit:
    """Return the lowest of the machine's memory and the limits of a cgroup and its parents.

    Args:
        machine_bytes: The machine's memory, or None if it is unknown.
        groups: The text of /proc/PID/cgroup.
        mounts: The text of /proc/PID/mountinfo.
    """
    is_v1, group = _find_memory_group(groups)
    directories = [] if group is None else _list_group_directories(group, mounts, is_v1=is_v1)
    found = [] if machine_bytes is None else [machine_bytes]
    is_exact = bool(found and directories)
    for directory in directories:
        try:
            found += _read_v1_limits(directory) if is_v1 else _read_v2_limits(directory)
        except (OSError, ValueError):
            is_exact = False
    return MemoryLimit(min(found, default=None), is_exact)


def _find_memory_group(groups: str) -> tuple[bool, PurePosixPath | None]:
    """Return whether cgroup v1 controls the memory, and the process's group in that hierarchy."""
    unified = None
    for controllers, path in re.findall(r"^\d+:([^:\n]*):(/.*)$", groups, re.MULTILINE):
        if "memory" in controllers.split(","):
            return True, PurePosixPath(path)
        if not controllers:
            unified = PurePosixPath(path)
    return False, unified


def _list_group_directories(group: PurePosixPath, mounts: str, *, is_v1: bool) -> list[Path]:
    """Return the directories of a group and its visible parents, or none if it is not mounted."""
    if ".." in group.parts:  # The group is outside this process's cgroup namespace.
        return []
    # A later mount hides an earlier one at the same path.
    for line in reversed(mounts.splitlines()):
        match line.split(" "):
            case [_, _, _, root, mount_point, *_, "-", file_system, _, options]:
                is_v1_memory = file_system == "cgroup" and "memory" in options.split(",")
                has_memory = is_v1_memory if is_v1 else file_system == "cgroup2"
                if has_memory and group.is_relative_to(unescape_mount_path(root)):
                    relative = group.relative_to(unescape_mount_path(root))
                    paths = (relative, *relative.parents)
                    return [Path(unescape_mount_path(mount_point), path) for path in paths]
    return []


def _read_v1_limits(directory: Path) -> list[int]:
    found = [int((directory / "memory.limit_in_bytes").read_bytes())]
    with suppress(FileNotFoundError):  # This file covers the parents that a container cannot see.
        statistics = (directory / "memory.stat").read_text(encoding="ascii")
        found += map(int, _V1_INHERITED_LIMIT.findall(statistics))
    return found


def _read_v2_limits(directory: Path) -> list[int]:
    return _read_v2_file(directory, "memory.max") + _read_v2_file(directory, "memory.high")


def _read_v2_file(directory: Path, name: str) -> list[int]:
    try:
        text = (directory / name).read_bytes().strip()
    except FileNotFoundError:
        if directory.is_dir():  # The root has no such file, nor a group without the controller.
            return []
        raise
    return [] if text == b"max" else [int(text)]
