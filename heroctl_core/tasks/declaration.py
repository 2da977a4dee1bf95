"""Validate the schedule and options of a newly declared task. This module does no I/O.

These checks are stricter than those that a node makes, because a node must also accept the tasks of
older programs.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from ..base.clock import is_valid_duration_s
from ..base.quoting import quote
from ..base.schedule import CRON_NICKNAMES, find_cron_error, find_cron_step_error
from ..errors import CommandRejected, UsageError
from .schedules import IntervalSchedule, OneTimeSchedule
from .scheduling import TaskPlan, build_plan

_SECOND: Final = timedelta(seconds=1)
_TEN_YEARS: Final = timedelta(days=3650)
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
    zone = zone.key if isinstance(zone, ZoneInfo) and zone.key else zone
    return build_plan(line, "UTC" if zone is UTC else zone, late_s, on_lost, retries, backoff_s)


def check_time_limits(max_s: object, grace_s: object) -> None:
    """Raise UsageError unless `max_s` and `grace_s` are valid numbers of seconds."""
    if max_s is not None and not (is_valid_duration_s(max_s) and max_s):
        raise UsageError(f"max_s is {quote(max_s)}, not a number of seconds")
    if not is_valid_duration_s(grace_s):
        raise UsageError(f"grace_s is {quote(grace_s)}, not a number of seconds")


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
    if isinstance(every, timedelta) and not every % _SECOND and _SECOND <= every <= _TEN_YEARS:
        return IntervalSchedule(every // _SECOND).line
    allowed = "a timedelta of whole seconds, from one second to ten years"
    raise CommandRejected("invalid", f"`every` must be {allowed}, got {quote(every)}")


def _format_one_time_schedule(at: object) -> str:
    if isinstance(at, datetime) and at.utcoffset() is not None and _EARLIEST <= at < _LATEST:
        return OneTimeSchedule(round(at.timestamp() * 1000)).line
    shown = at.isoformat() if isinstance(at, datetime) else quote(at)
    allowed = "a datetime with a time zone, in the years 2000 to 2998"
    raise CommandRejected("invalid", f"`at` must be {allowed}, got {shown}")
