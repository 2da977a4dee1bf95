"""Measure the memory of members, together with the child processes of their restore tests."""

from __future__ import annotations

import re
import threading
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Final

from ..processes import ProcessTree

_SAMPLE_EVERY_S: Final = 0.05


class PeakMemoryMonitor:
    """A thread that finds the most resident memory that any member has used."""

    def __init__(self) -> None:
        self._trees: dict[int, ProcessTree] = {}
        self._peak_bytes = 0
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._sample_until_closed, daemon=True)
        self._thread.start()

    def watch(self, pid: int) -> None:
        """Measure a member until it exits."""
        with self._lock:
            self._trees[pid] = ProcessTree(pid)

    def take_peak_bytes(self) -> int:
        """Return the peak since the previous call."""
        assert self._thread.is_alive()
        with self._lock:
            self._sample()
            peak_bytes = self._peak_bytes
            self._peak_bytes = 0
        return peak_bytes

    def close(self) -> None:
        """Stop the thread."""
        self._closed.set()
        self._thread.join()

    def _sample_until_closed(self) -> None:
        while not self._closed.wait(_SAMPLE_EVERY_S):
            with self._lock:
                self._sample()

    def _sample(self) -> None:
        for pid, tree in list(self._trees.items()):
            pids = tree.list_pids()
            if pid not in pids:
                del self._trees[pid]
                continue
            with suppress(FileNotFoundError, ProcessLookupError):
                size_bytes = _take_member_peak_bytes(pid, pids - {pid})
                self._peak_bytes = max(self._peak_bytes, size_bytes)


def measure_allocated_bytes(pid: int) -> int:
    """Return the resident memory of a process, without that of its program and libraries."""
    sizes = _read_sizes(pid)
    return sizes["RssAnon"] + sizes["RssShmem"]


def _take_member_peak_bytes(pid: int, children: set[int]) -> int:
    """Read the kernel's high-water marks, which include the time between two samples."""
    size_bytes = 0
    for child in children:
        # Until a child has started its own program, it shows the memory of its parent.
        if _read_command(child) != _read_command(pid):
            sizes = _take_sizes(child)
            size_bytes += sizes["VmHWM"] - sizes["RssFile"]  # Both have the same libraries.
    return size_bytes + _take_sizes(pid)["VmHWM"]


def _take_sizes(pid: int) -> Counter[str]:
    sizes = _read_sizes(pid)
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # This resets only the high-water mark.
    return sizes


def _read_sizes(pid: int) -> Counter[str]:
    fields = re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return Counter({name: int(size_kib) * 1024 for name, size_kib in fields})


def _read_command(pid: int) -> bytes:
    return Path(f"/proc/{pid}/cmdline").read_bytes()
