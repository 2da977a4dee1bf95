"""Validate the schedule and options of a newly declared task. This module does no I/O.

These checks are stricter than those that a node makes, because a node must also accept the tasks of
older programs.
"""

from __future__ import annotations

import math
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any, Final, TypeVar
from zoneinfo import ZoneInfo

from ..base.clock import is_valid_duration_s
from ..base.quoting import quote
from ..base.schedule import CRON_NICKNAMES, find_cron_error, find_cron_step_error
from ..errors import CommandRejected, UsageError
from .schedules import IntervalSchedule, OneTimeSchedule
from .scheduling import TaskPlan, build_plan

T = TypeVar("T")

_TEN_YEARS_S: Final = 3650 * 86_400
_EARLIEST = datetime(2000, 1, 1, tzinfo=UTC)
_LATEST = datetime(2999, 1, 1, tzinfo=UTC)
_INTERVAL_HINT: Final = "for a fixed interval, use every=timedelta(...), or --every in a shell"


def build_declared_task_plan(
    cron: object,
    every: object,
    at: object,
    zone: object,
    late_s: object,
    on_lost: object,
    retries: object,
    backoff_s: object,
) -> TaskPlan:
    """Validate a task's schedule and options and return a TaskPlan, or raise Invalid."""
    if sum(value is not None for value in (cron, every, at)) != 1:
        raise CommandRejected("invalid", "a task needs exactly one of `cron`, `every` and `at`")
    if every is not None:
        line = _format_interval_schedule(every)
    else:
        line = _expand_cron_nickname(cron) if at is None else _format_one_time_schedule(at)
    late_s = _to_seconds(late_s)
    if isinstance(late_s, float) and late_s >= 0:  # Nodes accept only whole seconds.
        late_s = None if math.isinf(late_s) else math.ceil(late_s)
    return build_plan(line, _to_zone_name(zone), late_s, on_lost, retries, _to_seconds(backoff_s))


def parse_time_limits(
    max_s: float | timedelta | None, grace_s: float | timedelta
) -> tuple[float | None, float]:
    """Return `max_s` and `grace_s` in seconds, or raise UsageError if one is not valid."""
    limit_s: float | None = _to_seconds(max_s)
    wait_s: float = _to_seconds(grace_s)
    if limit_s is not None and not (is_valid_duration_s(limit_s) and limit_s):
        raise UsageError(f"max_s is {quote(limit_s)}, not a number of seconds")
    if not is_valid_duration_s(wait_s):
        raise UsageError(f"grace_s is {quote(wait_s)}, not a number of seconds")
    return limit_s, wait_s


def _to_seconds(duration: T | timedelta) -> T | float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def _to_zone_name(zone: object) -> object:
    """Return the name of a zoneinfo or pytz zone, and any other value unchanged."""
    if zone is UTC:
        return "UTC"
    if not isinstance(zone, tzinfo):
        return zone
    name = zone.key if isinstance(zone, ZoneInfo) else getattr(zone, "zone", None)
    return name or zone


def _expand_cron_nickname(cron: object) -> str:
    if not isinstance(cron, str):
        raise CommandRejected("invalid", f"cron is {quote(cron)}: it is not text")
    line = CRON_NICKNAMES.get(cron, cron)
    if line.startswith("@"):
        problem: str | None = f"is not one of {', '.join(CRON_NICKNAMES)}"
    elif find_cron_error(line):
        return line  # `build_plan` reports it.
    else:
        problem = find_cron_step_error(line)
    if problem:
        raise CommandRejected(
            "invalid", f"cron is {quote(cron)}: it {problem}", hint=_INTERVAL_HINT
        )
    return line


def _format_interval_schedule(every: object) -> str:
    seconds: Any = _to_seconds(every)
    is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool)
    if is_number and 1 <= seconds <= _TEN_YEARS_S and seconds % 1 == 0:
        return IntervalSchedule(int(seconds)).line
    allowed = "a number or a timedelta of whole seconds, from one second to ten years"
    raise CommandRejected("invalid", f"`every` must be {allowed}, got {quote(every)}")


def _format_one_time_schedule(at: object) -> str:
    if isinstance(at, datetime) and at.utcoffset() is not None and _EARLIEST <= at < _LATEST:
        return OneTimeSchedule(round(at.timestamp() * 1000)).line
    shown = at.isoformat() if isinstance(at, datetime) else quote(at)
    allowed = "a datetime with a time zone, in the years 2000 to 2998"
    raise CommandRejected("invalid", f"`at` must be {allowed}, got {shown}")
