"""Keep the default schedules of snapshots and restore tests from firing during a test."""

from __future__ import annotations

from typing import Final

from heroctl_core.base.clock import Clock
from heroctl_core.base.schedule import Schedule
from heroctl_core.config.model import Backup
from tests.harness.polling import wait

_MARGIN_MS: Final = 45_000  # A longer test that counts snapshots must set its own schedule.


def wait_out_default_schedules(clock: Clock) -> None:
    """Wait until a scheduled time has passed if it is imminent."""
    backup = Backup()
    now_ms = clock.time_ms()
    lines = (backup.schedule, backup.test_restore.schedule)
    due_ms = min(next(Schedule(line, backup.timezone).iter_due_after(now_ms)) for line in lines)
    if due_ms - now_ms <= _MARGIN_MS:
        wait(lambda: clock.time_ms() > due_ms)
