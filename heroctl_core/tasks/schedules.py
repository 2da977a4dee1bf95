"""The schedules that a task can have: a cron expression, an interval, or a single time.

Each is stored and sent as one line: `0 3 * * *`, `@every 30s` or `@at 2027-01-01T03:00:00Z`.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ..base.clock import format_timestamp, parse_rfc3339
from ..base.schedule import Schedule, find_cron_error

_INTERVAL: Final = re.compile(r"@every ([1-9][0-9]{0,8})s")
_SINGLE_TIME: Final = re.compile(r"@at (2[0-9]{3}-[0-9T:.-]+Z)")


@dataclass(frozen=True, slots=True)
class IntervalSchedule:
    """A schedule that is due at every multiple of `interval_s` since the Unix epoch.

    Restarts and failovers therefore never shift it.
    """

    interval_s: int
    timezone: str = "UTC"

    @property
    def line(self) -> str:
        """The stored form of the schedule."""
        return f"@every {self.interval_s}s"

    def find_next_due_ms(self, time_ms: int) -> int:
        """Return the first due time after `time_ms`."""
        interval_ms = self.interval_s * 1000
        return (time_ms // interval_ms + 1) * interval_ms

    def describe(self) -> str:
        return f"every {self.interval_s} s"


@dataclass(frozen=True, slots=True)
class OneTimeSchedule:
    """A schedule that is due once, at `due_ms`."""

    due_ms: int
    timezone: str = "UTC"

    @property
    def line(self) -> str:
        """The stored form of the schedule."""
        return f"@at {format_timestamp(self.due_ms)}"

    def find_next_due_ms(self, time_ms: int) -> int | None:
        """Return the due time if it is after `time_ms`, or None."""
        return self.due_ms if self.due_ms > time_ms else None

    def describe(self) -> str:
        return f"once at {format_timestamp(self.due_ms)}"


TaskSchedule = Schedule | IntervalSchedule | OneTimeSchedule


def parse_schedule(line: str, zone: str = "UTC") -> TaskSchedule:
    """Parse a stored schedule. Any other line is taken as a cron expression, without validation."""
    if match := _INTERVAL.fullmatch(line):
        return IntervalSchedule(int(match[1]), zone)
    if match := _SINGLE_TIME.fullmatch(line):
        with suppress(ValueError):
            return OneTimeSchedule(parse_rfc3339(match[1]), zone)
    return Schedule(line, zone)


def find_schedule_error(line: str) -> str | None:
    """Return what is wrong with a stored schedule, or None if it is valid."""
    return find_cron_error(line) if isinstance(parse_schedule(line), Schedule) else None
