"""Read a process's memory use from the Linux kernel."""

from __future__ import annotations

import os
import subprocess
import tempfile
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

_SAMPLE_EVERY_S: Final = 0.025


def resident_mb(pid: int | str = "self") -> float:
    """Return the current resident memory in megabytes (10^6 bytes)."""
    return read_status_mb(pid, "VmRSS")


def peak_mb(pid: int | str = "self") -> float:
    """Return the peak megabytes since the process started or `reset_peak` was called."""
    return read_status_mb(pid, "VmHWM")


def measure_peak_mb(command: Sequence[str | Path]) -> float:
    """Run a command, which must succeed, and return its peak memory in megabytes."""
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=output)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        assert process.returncode == 0, output.read().decode()
    return usage.ru_maxrss * 1024 / 1e6


def reset_peak(pid: int | str = "self") -> None:
    """Reset the peak memory counter (see clear_refs in proc(5))."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


class PeakSampler:
    """Measures the highest peak of several machines, each a process with its descendants.

    The kernel records each process's peak, so sampling misses only what a process adds in its last
    moments. The peaks of processes that run at the same time are added.
    """

    def __init__(self, pids: Iterable[int]) -> None:
        self.peak_mb = 0.0
        self._pids = list(pids)
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._sample_until_done)

    def __enter__(self) -> Self:
        for pid in self._pids:
            reset_peak(pid)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._thread.join()
        self._sample()

    def add(self, pid: int) -> None:
        """Include a process that has just started."""
        self._pids.append(pid)

    def _sample_until_done(self) -> None:
        while not self._done.wait(_SAMPLE_EVERY_S):
            self._sample()

    def _sample(self) -> None:
        self.peak_mb = max([self.peak_mb, *map(_sum_peaks_mb, self._pids)])


def _sum_peaks_mb(pid: int) -> float:
    """Return the sum of the peaks of a process and its descendants, or 0 if it has exited."""
    total_mb = 0.0
    with suppress(OSError, LookupError):
        total_mb = peak_mb(pid)
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
        for child in list_children(pid):
            # Until a child runs its own program, it reports the memory of its parent.
            if Path(f"/proc/{child}/cmdline").read_bytes() != command:
                total_mb += _sum_peaks_mb(child)
    return total_mb


def list_children(pid: int) -> list[int]:
    """Return the ids of the processes that any thread of a process has started."""
    children: list[int] = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # The thread has just ended.
            children += map(int, (thread / "children").read_text().split())
    return children


def read_status_mb(pid: int | str, name: str) -> float:
    """Return a size from /proc/PID/status in megabytes."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        key, _, value = line.partition(":")
        if key == name:
            return int(value.split()[0]) * 1024 / 1e6
    raise LookupError(f"/proc/{pid}/status has no {name}")
