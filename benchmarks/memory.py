"""Read a process's memory use from the Linux kernel."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path


def resident_mb(pid: int | str = "self") -> float:
    """Return the current resident memory in megabytes (10^6 bytes)."""
    return _read_status_mb(pid, "VmRSS")


def peak_mb(pid: int | str = "self") -> float:
    """Return the peak megabytes since the process started or `reset_peak` was called."""
    return _read_status_mb(pid, "VmHWM")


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


def _read_status_mb(pid: int | str, name: str) -> float:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        key, _, value = line.partition(":")
        if key == name:
            return int(value.split()[0]) * 1024 / 1e6
    raise LookupError(f"/proc/{pid}/status has no {name}")
