"""Compute the due times of cron expressions. This is the croniter adapter; it reads no clock.

An expression refers to local wall-clock time. When daylight saving time skips an hour, the runs in
that hour happen once, immediately after it. When an hour is repeated, only its first occurrence
counts. `iter_due_including_repeated_hour` is for work that must not pause in that hour: as in
cron(8), an expression whose hour is `*` or a step runs in both occurrences.

croniter handles the details of the syntax. Clock changes are handled here, because libraries
disagree about them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import islice, pairwise
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from croniter import croniter
from croniter.croniter import CroniterBadDateError

from .. import limits

CRON_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_ALLOWED_FORMAT: Final = 'five fields as in "0 3 * * *" (minute, hour, day, month, weekday)'
_FIELDS: Final = ("minute", "hour", "day", "month", "weekday")
_FIELD_SIZES: Final = (60, 24, 31, 12, 7)
_WEEKDAY: Final = 4
_WEEKDAYS: Final = (
    *("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"),
)
_RANDOM_FIELDS: Final = re.compile(r"\b[RH]\b", re.IGNORECASE)  # This does not match MAR or THU.
# This matches FIRST-LAST, FIRST-LAST/STEP and FIRST/STEP.
_RANGE: Final = re.compile(r"([0-9a-z]+)(?:-([0-9a-z]+)|(?=/))(?:/0*([1-9][0-9]*))?")
_SAMPLED_DAYS: Final = 40  # enough to estimate the gaps between runs


def find_cron_error(line: str) -> str | None:
    """Return what is wrong with a cron expression and what is allowed, or None if it is valid.

    Only the five-field form is accepted. `R` (random) and `H` (hashed) are rejected, because a
    backup must be due at the same time on every node. So is an expression that never fires, such as
    one for February 30.
    """
    if len(line) > limits.CRON_BYTES:
        return f"has {len(line)} characters, the limit is {limits.CRON_BYTES}"
    fields = line.split()
    if len(fields) != 5:
        return f"has {len(fields)} fields; allowed: {_ALLOWED_FORMAT}"
    if _RANDOM_FIELDS.search(line):
        return f"has a random or hashed field; allowed: {_ALLOWED_FORMAT}"
    for position, field in enumerate(fields):
        try:
            _build_croniter(" ".join(field if other == position else "*" for other in range(5)))
        except ValueError:  # For a step of 0, croniter 6.2.2 does not raise its own subclass.
            problem = f'"{field}" is not a valid {_FIELDS[position]}'
            return f"is not a cron expression: {problem}; allowed: {_ALLOWED_FORMAT}"
    try:
        _build_croniter(line).get_next(float)
    except CroniterBadDateError:
        return "never fires"
    return None


def find_cron_step_error(line: str) -> str | None:
    """Return an error if a step (`*/N`) in a cron expression is too large, or else None.

    Cron restarts a step with each hour, day or month, so `*/90 * * * *` would run hourly instead of
    every 90 minutes.
    """
    for name, size, field in zip(_FIELDS, _FIELD_SIZES, line.split(), strict=True):
        if any(int(step) > size for step in re.findall("/([0-9]+)", field)):
            return f"has a step above {size} in its {name} field, which cron does not support"
    return None


def find_timezone_error(name: str) -> str | None:
    """Return what is wrong with a time zone name and what is allowed, or None if it is valid."""
    try:
        ZoneInfo(name)
    # ZoneInfo imports each part of the name as a package, which can exceed the recursion limit.
    except (ZoneInfoNotFoundError, ValueError, OSError, RecursionError):
        return "is not a time zone; allowed: a name such as UTC or Europe/Lisbon"
    return None


@dataclass(frozen=True, slots=True)
class Schedule:
    """A valid cron expression in a time zone. All times are in Unix milliseconds."""

    line: str
    timezone: str = "UTC"

    def iter_due_after(self, time_ms: int) -> Iterator[int]:
        """Yield every due time after `time_ms`, earliest first."""
        wall = self._to_wall_clock(time_ms)
        times = _build_croniter(self.line, wall.timestamp())
        last_ms = time_ms
        while True:
            due_ms = self._from_wall_clock(times.get_next(float))
            # A skipped hour yields one time, and the repeat of an hour yields none.
            if due_ms > last_ms:
                last_ms = due_ms
                yield due_ms

    def iter_due_backward(self, time_ms: int) -> Iterator[int]:
        """Yield every due time up to and including `time_ms`, latest first."""
        # During the repeat of an hour, use the offset from before the change, because every time in
        # that hour was already due during its first occurrence.
        wall = self._to_wall_clock(time_ms, use_earlier_offset=True) + timedelta(seconds=1)
        times = _build_croniter(self.line, wall.timestamp())
        last_ms = time_ms + 1
        while True:
            due_ms = self._from_wall_clock(times.get_prev(float))
            if due_ms < last_ms:
                last_ms = due_ms
                yield due_ms

    def iter_due_including_repeated_hour(self, time_ms: int) -> Iterator[int]:
        """Yield every due time after `time_ms`, also in an hour repeated when clocks go back.

        Runs in the repeated hour happen twice only if the expression's hour field is `*` or a step
        such as `*/2`.
        """
        hour = self.line.split()[1]
        return (
            self._iter_wall_clock_matches(time_ms, hour)
            if hour.startswith("*")
            else self.iter_due_after(time_ms)
        )

    def find_next_due_ms(self, time_ms: int) -> int:
        """Return the next due time after `time_ms`.

        An hour that repeats when clocks go back counts twice if the expression's hour field is `*`
        or a step such as `*/2`.
        """
        return next(self.iter_due_including_repeated_hour(time_ms))

    def _iter_wall_clock_matches(self, time_ms: int, hour: str) -> Iterator[int]:
        """Yield every time after `time_ms` at which the wall clock matches, including repeats."""
        zone = ZoneInfo(self.timezone)
        last_s = time_ms // 1000
        while True:
            offset_s = _utc_offset_s(last_s + 1, zone)
            times = _build_croniter(self.line, last_s + offset_s)
            while _utc_offset_s(due_s := int(times.get_next(float)) - offset_s, zone) == offset_s:
                last_s = due_s
                yield due_s * 1000
            # The clocks change before that time, so continue from the change with the new offset.
            changed_s = int(_find_utc_offset_change(last_s + 1, due_s, zone).timestamp())
            last_s = changed_s - 1
            skipped_s = _utc_offset_s(changed_s, zone) - offset_s
            if hour != "*" and due_s < changed_s + skipped_s:
                last_s = changed_s
                yield changed_s * 1000

    def estimate_longest_gap_ms(self) -> int:
        """Return the longest gap between two runs, estimated from a sample of days."""
        *_, day, month, weekday = self.line.split()
        days = islice(Schedule(f"0 0 {day} {month} {weekday}").iter_due_after(0), _SAMPLED_DAYS)
        minutes, hours, *_ = _build_croniter(self.line).expanded
        times = [
            (60 * hour + minute) * 60_000
            for hour in (range(24) if "*" in hours else hours)
            for minute in (range(60) if "*" in minutes else minutes)
        ]
        longest_between_days = max(b - a for a, b in pairwise(days)) - times[-1] + times[0]
        return max([longest_between_days, *(b - a for a, b in pairwise(times))])

    def compute_clock_setback_ms(self, since_ms: int, until_ms: int) -> int:
        """Return how far the wall clock was set back between `since_ms` and `until_ms`."""
        wall_elapsed = self._to_wall_clock(until_ms) - self._to_wall_clock(since_ms)
        return max(until_ms - since_ms - int(wall_elapsed.total_seconds()) * 1000, 0)

    def describe(self) -> str:
        """Describe the schedule in English, such as `every day at 03:00 (UTC)`."""
        minute, hour, day, month, weekday = self.line.split()
        days = _describe_days(day, month, weekday)
        times = _describe_times_of_day(minute, hour)
        if (day, month, weekday) == ("*", "*", "*") and times.startswith("every"):
            return f"{times} ({self.timezone})"
        return f"{days} {times} ({self.timezone})"

    def _to_wall_clock(self, time_ms: int, *, use_earlier_offset: bool = False) -> datetime:
        """Return the local wall-clock time labeled as UTC, so that croniter ignores time zones."""
        instant = datetime.fromtimestamp(time_ms // 1000, UTC)
        local = instant.astimezone(ZoneInfo(self.timezone))
        offset = local.replace(fold=0).utcoffset() if use_earlier_offset else local.utcoffset()
        return instant + (offset or timedelta())

    def _from_wall_clock(self, wall_s: float) -> int:
        """Return the first instant at which the wall clock shows `wall_s`.

        For a time that a clock change skips, return the instant of the change.
        """
        zone = ZoneInfo(self.timezone)
        naive = datetime.fromtimestamp(wall_s, UTC).replace(tzinfo=None)
        instant = naive.replace(tzinfo=zone).astimezone(UTC)
        if instant.astimezone(zone).replace(tzinfo=None) != naive:
            # The time was skipped. With the later offset it falls before the change, and with the
            # earlier offset after it.
            before = naive.replace(tzinfo=zone, fold=1).astimezone(UTC)
            instant = _find_utc_offset_change(
                int(before.timestamp()), int(instant.timestamp()), zone
            )
        return int(instant.timestamp()) * 1000


def _build_croniter(line: str, start_s: float = 0.0) -> croniter:
    """Build a croniter that starts at `start_s` and interprets the expression as cron(8) does."""
    _, _, day, _, weekday = fields = line.lower().split()
    expanded = []
    for position, field in enumerate(fields):
        parts = ",".join(_expand_cron_range(position, part) for part in field.split(",")).split(",")
        expanded.append(",".join(dict.fromkeys(parts)))  # croniter is quadratic in repeated parts.
    return croniter(" ".join(expanded), start_s, day_or=_matches_day_or_weekday(day, weekday))


def _matches_day_or_weekday(day: str, weekday: str) -> bool:
    """Check whether a date needs to match only one of the day and weekday fields.

    It must match both if either field starts with `*`, as `*/2` does.
    """
    return not (day.startswith("*") or weekday.startswith("*"))


def _expand_cron_range(position: int, part: str) -> str:
    """Expand a range to a list of values, because croniter treats 3-3 as "every value".

    A start with a step is a range up to the highest value, so croniter 6.2.2 misreads hour 23/2.
    """
    lowest, highest = croniter.RANGES[position]
    numbers = {**croniter.ALPHACONV[position], "l": highest}
    if not (match := _RANGE.fullmatch(part)):
        return part
    ends = (match[1], match[2] or str(highest))
    try:
        first, last = (int(end) if end.isdigit() else numbers[end] for end in ends)
    except KeyError:
        return part
    if max(first, last) > (7 if position == _WEEKDAY else highest):
        return part
    if match[2] is None and (first < lowest or match[1] == "l"):
        return part  # croniter rejects such a start.
    # The range wraps around, as in 22-2.
    values = [*range(first, highest + 1), *range(lowest, last + 1)]
    if first <= last:
        values = [*range(max(first, lowest), last + 1)]
    return ",".join(map(str, values[:: int(match[3] or 1)]))


def jitter_ms(cluster_id: str, scheduled_ms: int, max_s: int) -> int:
    """Return a deterministic delay of at most `max_s` seconds for a scheduled run.

    It is the same on every node but differs between clusters, so that clusters that share a
    destination do not all upload at the same time.
    """
    digest = sha256(f"{cluster_id} {scheduled_ms}".encode()).digest()
    return int.from_bytes(digest[:8]) % (max_s * 1000 + 1)


def _utc_offset_s(time_s: int, zone: ZoneInfo) -> int:
    offset = datetime.fromtimestamp(time_s, zone).utcoffset()
    return int((offset or timedelta()).total_seconds())


def _find_utc_offset_change(before_s: int, after_s: int, zone: ZoneInfo) -> datetime:
    offset = datetime.fromtimestamp(after_s, zone).utcoffset()
    while after_s - before_s > 1:
        middle_s = (before_s + after_s) // 2
        if datetime.fromtimestamp(middle_s, zone).utcoffset() == offset:
            after_s = middle_s
        else:
            before_s = middle_s
    return datetime.fromtimestamp(after_s, UTC)


def _describe_times_of_day(minute: str, hour: str) -> str:
    """Describe the times of day, such as `at 03:00` or `every 6 hours at minute 0`."""
    minute = _expand_uneven_cron_step(minute, 60)
    hour = _expand_uneven_cron_step(hour, 24)
    if minute.isdigit() and all(part.isdigit() for part in hour.split(",")):
        return "at " + _join_with_and(
            f"{int(part):02d}:{int(minute):02d}" for part in hour.split(",")
        )
    hours = _describe_cron_interval(hour, "hour")
    if minute == "*" or _is_cron_step_field(minute):
        every = _describe_cron_interval(minute, "minute")
        return every if hour == "*" else f"{every} of {hours}"
    return f"{hours} at minute {minute}"


def _expand_uneven_cron_step(field: str, period: int) -> str:
    """Expand a step that does not divide `period` evenly to a list of its values.

    For example, `*/7` is not "every 7 minutes", because minute 0 follows minute 56.
    """
    if not _is_cron_step_field(field):
        return field
    step = int(field[2:])
    if period % step:
        return ",".join(map(str, range(0, period, step)))
    return "*" if step == 1 else field


def _describe_days(day: str, month: str, weekday: str) -> str:
    """Describe the days on which the schedule runs, such as `on Monday and Friday`."""
    phrases = []
    if day not in ("*", "?"):
        phrases.append(f"day {day} of the month")
    if weekday not in ("*", "?"):
        phrases.append(_describe_weekdays(weekday))
    months = "" if month == "*" else f" in month {month}"
    conjunction = " or on " if _matches_day_or_weekday(day, weekday) else " and only on "
    return (f"on {conjunction.join(phrases)}" if phrases else "every day") + months


def _describe_weekdays(field: str) -> str:
    parts = field.split(",")
    if all(part.isdigit() for part in parts):
        return _join_with_and(_WEEKDAYS[int(part) % 7] for part in parts)
    return f"weekday {field}"


def _describe_cron_interval(field: str, unit: str) -> str:
    if field == "*":
        return f"every {unit}"
    if _is_cron_step_field(field):
        return f"every {field[2:]} {unit}s"
    return f"{unit} {field}"


def _is_cron_step_field(field: str) -> bool:
    return field.startswith("*/") and field[2:].isdigit()


def _join_with_and(parts: Iterable[str]) -> str:
    *leading, last = parts
    return f"{', '.join(leading)} and {last}" if leading else last
