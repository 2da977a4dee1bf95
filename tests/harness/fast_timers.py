"""Let a forked HeroCtl process wait less, and follow a wall clock that a test can shift."""

from __future__ import annotations

import mmap
import os
import pkgutil
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from heroctl_core import limits
from heroctl_core.alerts.alerts import Alerts
from heroctl_core.backup.runs.scheduler import RunPlanner
from heroctl_core.backup.runs.scheduling import retry_after_ms
from heroctl_core.errors import HeroctlError
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.services.backup_records.backup_records import Run
from heroctl_core.values.alerts import Alert


def _find_no_due_test(*_: object) -> None:
    """Leave restore tests to the operator."""


# These only set how soon something happens. Hourly checks keep their interval, so that a hint
# which works only after an hour fails its test.
SHORT_INTERVALS: Final[Mapping[str, object]] = {
    "heroctl_core.client.blocking.backup_procedures._POLL_S": 0.1,
    "heroctl_core.backup.runs.scheduler._INTERVAL_S": 0.1,
    "heroctl_core.backup.runs.scheduler._RETRY_S": 1.0,
    "heroctl_core.backup.runs.upload.retry_after_ms": partial(retry_after_ms, waits_ms=(500, 1000)),
    "heroctl_core.backup.continuous.sender._RETRY_S": (0.5, 1.0),
    "heroctl_core.node.restores.confirmation.CLAIM_WAIT_S": 0.1,
    "heroctl_core.node.restores.confirmation._POLL_S": 0.05,
    "heroctl_core.node.restores.confirmation._RETRY_S": (0.5, 1.0),
    "heroctl_core.raft.network.callers._LISTEN_S": 0.01,
    # The alert about a new member belongs to membership, and ends by itself after an hour.
    "heroctl_core.alerts.node_rules.NEW_MEMBER_MS": 0,
    # Otherwise a scenario that skips time would run a restore test near the end of a month.
    "heroctl_core.recovery.restore_tests.service.find_due_test_ms": _find_no_due_test,
}


def replace_constants(constants: Mapping[str, object]) -> None:
    """Set each constant, which is named by its module's path, in this process."""
    for path, value in constants.items():
        module_name, _, name = path.rpartition(".")
        module = pkgutil.resolve_name(module_name)
        assert hasattr(module, name), f"{path} does not exist"
        setattr(module, name, value)


def install(offset_file: Path, constants: Mapping[str, object]) -> None:
    """Replace `constants`, and add the seconds in `offset_file` to this process's wall clock."""
    replace_constants(constants)
    _evaluate_alerts_when_read()
    _hold_backups_while_time_is_skipped()
    for name in ("fsync", "fdatasync"):  # Only a power cut could notice a missing sync.
        setattr(os, name, lambda _: None)
    assert RaftLog.create.__kwdefaults__ is not None
    RaftLog.create.__kwdefaults__["segment_bytes"] = limits.MIB  # Each start reads a whole segment.
    with offset_file.open("rb") as file:
        offset = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    read_real_time_ns = time.time_ns
    time.time_ns = lambda: read_real_time_ns() + int.from_bytes(offset[:]) * 10**9
    time.time = lambda: time.time_ns() / 1e9


def _evaluate_alerts_when_read() -> None:
    """Make the status show the alerts of this moment instead of those of a few seconds ago."""
    evaluate = Alerts._evaluate
    lock = threading.Lock()

    def read_current(alerts: Alerts) -> tuple[Alert, ...]:
        with lock, suppress(HeroctlError):
            evaluate(alerts)
        return alerts._last_evaluation.alerts

    for name, value in {"_evaluate": read_current, "current": property(read_current)}.items():
        setattr(Alerts, name, value)


def _hold_backups_while_time_is_skipped() -> None:
    """Start no backup between a jump of the wall clock and that of the state time.

    The second jump expires the writes that are in flight, which would fail the run.
    """
    run_due = RunPlanner.run_due

    def run_unless_behind(planner: RunPlanner) -> Run | None:
        lag_ms = planner._replicator.clock_ms() - planner._replicator.time_ms()
        return None if lag_ms > limits.LEADER_TIME_SLACK_MS else run_due(planner)

    RunPlanner.run_due = run_unless_behind  # type: ignore[assignment,method-assign]


def advance_clock(offset_file: Path, seconds: int) -> None:
    """Move the wall clock of every process that follows `offset_file` forward."""
    offset_file.touch()
    offset_s = int.from_bytes(offset_file.read_bytes()) + seconds
    with offset_file.open("r+b") as file:  # Write in place, because the file is mapped.
        file.write(offset_s.to_bytes(8))
