"""Read from /proc what processes use, and whether they are working."""

from __future__ import annotations

import mmap
import os
import threading
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

_STATE, _PARENT, _THREADS, _RESIDENT_PAGES = 0, 1, 17, 21  # The fields of `stat` after the name.
_GONE: Final = (FileNotFoundError, ProcessLookupError, PermissionError)


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """The resident memory, threads and open file descriptors of a process."""

    memory_bytes: int
    threads: int
    descriptors: int


def measure_process(pid: int) -> ProcessUsage:
    """Return what a running process uses now."""
    fields = _read_stat(f"/proc/{pid}")
    return ProcessUsage(
        memory_bytes=int(fields[_RESIDENT_PAGES]) * mmap.PAGESIZE,
        threads=int(fields[_THREADS]),
        descriptors=len(os.listdir(f"/proc/{pid}/fd")),
    )


def is_thread_busy(directory: str) -> bool:
    """Check whether a thread runs, or waits for a core or a disk."""
    try:
        return _read_stat(directory)[_STATE] in (b"R", b"D")
    except _GONE:
        return False


class ProcessTree:
    """A process and its descendants. Not thread-safe."""

    def __init__(self, root_pid: int) -> None:
        self._seen: set[str] = set()
        self._members = {str(root_pid)}

    def list_pids(self) -> set[int]:
        """Return the id of each process."""
        self._update_members()
        return set(map(int, self._members))

    def list_threads(self) -> list[str]:
        """Return the /proc directory of each thread, except for the calling one."""
        self._update_members()
        own_id = str(threading.get_native_id())
        directories = []
        for pid in self._members:
            with suppress(*_GONE):
                thread_ids = set(os.listdir(f"/proc/{pid}/task")) - {own_id}
                directories += [f"/proc/{pid}/task/{thread_id}" for thread_id in thread_ids]
        return directories

    def _update_members(self) -> None:
        running = set(filter(str.isdigit, os.listdir("/proc")))
        for pid in sorted(running - self._seen, key=int):
            with suppress(*_GONE):
                if _read_stat(f"/proc/{pid}")[_PARENT].decode() in self._members:
                    self._members.add(pid)
        self._members &= running
        self._seen = running


def _read_stat(directory: str) -> list[bytes]:
    fd = os.open(f"{directory}/stat", os.O_RDONLY)  # A file object would double the cost.
    try:
        return os.read(fd, 1024).rpartition(b")")[2].split()
    finally:
        os.close(fd)
