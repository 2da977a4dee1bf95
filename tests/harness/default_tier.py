"""The conditions under which `tests/conftest.py` runs the tests of the default tier."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from datetime import UTC, datetime
from multiprocessing.process import BaseProcess
from typing import Final, NoReturn

import pytest

from heroctl_core import limits
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.runtime import Runtime

PINNED_TIME: Final = datetime(2026, 11, 18, 12, 0, 5, tzinfo=UTC)

_STARTERS: Final = (
    (subprocess.Popen, "_execute_child", "a process"),
    (BaseProcess, "start", "a process"),
    *((os, name, "a process") for name in ("fork", "forkpty", "posix_spawn", "system")),
    (Runtime, "start", "a real node"),
)


def forbid_processes_and_nodes(patch: pytest.MonkeyPatch) -> list[str]:
    """Make starting a process or a real node fail the test.

    Returns:
        A list that receives the message of each failure, because another thread or the code under
        test may swallow the exception.
    """
    violations: list[str] = []

    def build_refusal(started: str) -> Callable[..., NoReturn]:
        def refuse(*_args: object, **_kwargs: object) -> NoReturn:
            __tracebackhide__ = True
            violations.append(
                f"a test of the default tier must not start {started}: use the in-memory "
                "components in tests/harness, or mark the test with @pytest.mark.process"
            )
            pytest.fail(violations[-1])

        return refuse

    for owner, name, started in _STARTERS:
        patch.setattr(owner, name, build_refusal(started))
    return violations


def pin_wall_clock(patch: pytest.MonkeyPatch, since_ns: int) -> None:
    """Let `time.time` run from `PINNED_TIME`, as of the monotonic time `since_ns`.

    OpenSSL, file times and `datetime.now` still follow the machine's clock.
    """
    monotonic_ns = time.monotonic_ns  # A test may replace it.
    offset_ns = int(PINNED_TIME.timestamp()) * 10**9 - since_ns
    patch.setattr(time, "time_ns", lambda: monotonic_ns() + offset_ns)
    patch.setattr(time, "time", lambda: (monotonic_ns() + offset_ns) / 1e9)


def reduce_disk_work(patch: pytest.MonkeyPatch) -> None:
    """Skip syncs, which only a power cut could notice, and preallocate less for each new log."""

    def check_descriptor(fd: int) -> None:
        os.get_inheritable(fd)

    for name in ("fsync", "fdatasync"):
        patch.setattr(os, name, check_descriptor, raising=False)
    # Opening a log reads its whole last segment.
    patch.setitem(RaftLog.create.__kwdefaults__ or {}, "segment_bytes", limits.MIB)
