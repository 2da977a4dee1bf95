"""When the schedule of a cron line is due. The door of croniter. Must not know the clock.

A line means the time that clocks on the wall show. Where they are put forward, what the skipped
hour had runs once, right after it; where they are put back, the repeated hour counts once, the
first time. `elapsed` is for work that has to go on through such a night: as with cron(8) a line
whose hour is a star or a step counts the repeated hour both times.

croniter knows the corners of the syntax. What happens when clocks change is decided here, because
libraries differ there.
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
from croniter.croniter import CroniterBadCronError, CroniterBadDateError

from .. import limits

_EXAMPLES: Final = 'five fields as in "0 3 * * *" (minute, hour, day, month, weekday)'
_FIELDS: Final = ("minute", "hour", "day", "month", "weekday")
_WEEKDAY: Final = 4
_WEEKDAYS: Final = (
    *("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"),
)
_RANDOM_FIELDS: Final = re.compile(r"\b[RH]\b", re.IGNORECASE)  # MAR and THU are none
_RANGE: Final = re.compile(r"([0-9a-z]+)-([0-9a-z]+)(?:/0*([1-9][0-9]*))?")
_SAMPLED_DAYS: Final = 40  # enough to tell how far apart the times are


def complaint(line: str) -> str | None:
    """What is wrong with a cron line, together with what is allowed; None when it is valid.

    Strict: five fields only, and neither `R` (random) nor `H` (hashed): a backup must run at the
    same time on every node. A line that never fires, such as 30 February, is refused too.
    """
    if len(line) > limits.CRON_BYTES:
        return f"has {len(line)} characters, the limit is {limits.CRON_BYTES}"
    fields = line.split()
    if len(fields) != 5:
        return f"has {len(fields)} fields; allowed: {_EXAMPLES}"
    if _RANDOM_FIELDS.search(line):
        return f"has a random or hashed field; allowed: {_EXAMPLES}"
    for place, field in enumerate(fields):
        try:
            _cron(" ".join(field if other == place else "*" for other in range(5)))
        except CroniterBadCronError:
            return f'is no cron line: "{field}" is no {_FIELDS[place]}; allowed: {_EXAMPLES}'
    try:
        _cron(line).get_next(float)
    except CroniterBadDateError:
        return "never fires"
    return None


def zone_complaint(name: str) -> str | None:
    """What is wrong with the name of a time zone, together with what is allowed; None: nothing."""
    try:
        ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError, RecursionError):  # it imports each part
        return "is no time zone; allowed: as in UTC or Europe/Lisbon"
    return None


@dataclass(frozen=True, slots=True)
class Schedule:
    """A valid cron line in a time zone. Times are milliseconds since 1970, UTC."""

    line: str
    timezone: str = "UTC"

    def after(self, time_ms: int) -> Iterator[int]:
        """Every time behind `time_ms`, the next one first."""
        wall = self._wall(time_ms)
        times = _cron(self.line, wall.timestamp())
        last_ms = time_ms
        while True:
            found_ms = self._instant_ms(times.get_next(float))
            if found_ms > last_ms:  # a skipped hour has one, a repeated one none the second time
                last_ms = found_ms
                yield found_ms

    def until(self, time_ms: int) -> Iterator[int]:
        """Every time up to and with `time_ms`, the newest first."""
        # In a repeated hour clocks would show an hour more had they not been put back, and all that
        # is up to there was due the first time.
        wall = self._wall(time_ms, as_before=True) + timedelta(seconds=1)
        times = _cron(self.line, wall.timestamp())
        last_ms = time_ms + 1
        while True:
            found_ms = self._instant_ms(times.get_prev(float))
            if found_ms < last_ms:
                last_ms = found_ms
                yield found_ms

    def elapsed(self, time_ms: int) -> Iterator[int]:
        """As `after`, but a line for every hour, or every few, runs in a repeated hour again."""
        hour = self.line.split()[1]
        return self._as_shown(time_ms, hour) if hour.startswith("*") else self.after(time_ms)

    def _as_shown(self, time_ms: int, hour: str) -> Iterator[int]:
        """Every time behind `time_ms` at which clocks show the line, also for the second time."""
        zone, last_s = ZoneInfo(self.timezone), time_ms // 1000
        while True:
            offset_s = _offset_s(last_s + 1, zone)
            times = _cron(self.line, last_s + offset_s)
            while _offset_s(found_s := int(times.get_next(float)) - offset_s, zone) == offset_s:
                last_s = found_s
                yield found_s * 1000
            # Clocks change before that: on from there, as they show it then.
            changed_s = int(_change(last_s + 1, found_s, zone).timestamp())
            last_s = changed_s - 1
            skipped_s = _offset_s(changed_s, zone) - offset_s
            if hour != "*" and found_s < changed_s + skipped_s:
                last_s = changed_s
                yield changed_s * 1000

    def longest_gap_ms(self) -> int:
        """The longest time without a run, as far as some days with runs tell."""
        *_, day, month, weekday = self.line.split()
        days = islice(Schedule(f"0 0 {day} {month} {weekday}").after(0), _SAMPLED_DAYS)
        minutes, hours, *_ = _cron(self.line).expanded
        times = [
            (60 * hour + minute) * 60_000
            for hour in (range(24) if "*" in hours else hours)
            for minute in (range(60) if "*" in minutes else minutes)
        ]
        over_night = max(b - a for a, b in pairwise(days)) - times[-1] + times[0]
        return max([over_night, *(b - a for a, b in pairwise(times))])

    def repeated_ms(self, since_ms: int, until_ms: int) -> int:
        """By how much clocks were put back in that time."""
        shown = self._wall(until_ms) - self._wall(since_ms)
        return max(until_ms - since_ms - int(shown.total_seconds()) * 1000, 0)

    def words(self) -> str:
        """The line as people say it, as in `every day at 03:00 (UTC)`."""
        minute, hour, day, month, weekday = self.line.split()
        days, times = _days(day, month, weekday), _times(minute, hour)
        if (day, month, weekday) == ("*", "*", "*") and times.startswith("every"):
            return f"{times} ({self.timezone})"
        return f"{days} {times} ({self.timezone})"

    def _wall(self, time_ms: int, *, as_before: bool = False) -> datetime:
        """What clocks on the wall show, as if it were UTC: croniter knows no time zones then."""
        instant = datetime.fromtimestamp(time_ms // 1000, UTC)
        local = instant.astimezone(ZoneInfo(self.timezone))
        offset = local.replace(fold=0).utcoffset() if as_before else local.utcoffset()
        return instant + (offset or timedelta())

    def _instant_ms(self, wall_s: float) -> int:
        """When clocks show that the first time; for a time that they skip, when they go on."""
        zone = ZoneInfo(self.timezone)
        naive = datetime.fromtimestamp(wall_s, UTC).replace(tzinfo=None)
        instant = naive.replace(tzinfo=zone).astimezone(UTC)
        if instant.astimezone(zone).replace(tzinfo=None) != naive:
            # Skipped: with the offset of afterwards it is before the change, with the other behind.
            before = naive.replace(tzinfo=zone, fold=1).astimezone(UTC)
            instant = _change(int(before.timestamp()), int(instant.timestamp()), zone)
        return int(instant.timestamp()) * 1000


def _cron(line: str, start_s: float = 0.0) -> croniter:
    """The times of a line before and after that one, as cron(8) has them."""
    _, _, day, _, weekday = fields = line.lower().split()
    plain = []
    for place, field in enumerate(fields):
        parts = ",".join(_without_range(place, part) for part in field.split(",")).split(",")
        plain.append(",".join(dict.fromkeys(parts)))  # croniter is quadratic in repeated parts
    return croniter(" ".join(plain), start_s, day_or=_either(day, weekday))


def _either(day: str, weekday: str) -> bool:
    """Whether a day has to fit only one of the two fields: not if one begins with a star (*/2)."""
    return not (day.startswith("*") or weekday.startswith("*"))


def _without_range(place: int, part: str) -> str:
    """The part with the values of a range in its place, because croniter takes 3-3 for all."""
    lowest, highest = croniter.RANGES[place]
    numbers = {**croniter.ALPHACONV[place], "l": highest}
    if not (found := _RANGE.fullmatch(part)):
        return part
    try:
        first, last = (int(end) if end.isdigit() else numbers[end] for end in found.group(1, 2))
    except KeyError:
        return part
    if max(first, last) > (7 if place == _WEEKDAY else highest):
        return part
    values = [*range(first, highest + 1), *range(lowest, last + 1)]  # as in 22-2
    if first <= last:
        values = [*range(max(first, lowest), last + 1)]
    return ",".join(map(str, values[:: int(found[3] or 1)]))


def jitter_ms(cluster_id: str, scheduled_ms: int, most_s: int) -> int:
    """By how much a run is late, at most `most_s`: the same on every node, another one for every
    cluster, so that many of them do not meet at one destination."""
    digest = sha256(f"{cluster_id} {scheduled_ms}".encode()).digest()
    return int.from_bytes(digest[:8]) % (most_s * 1000 + 1)


def _offset_s(time_s: int, zone: ZoneInfo) -> int:
    """By how much clocks are ahead of UTC at that time."""
    offset = datetime.fromtimestamp(time_s, zone).utcoffset()
    return int((offset or timedelta()).total_seconds())


def _change(before_s: int, after_s: int, zone: ZoneInfo) -> datetime:
    """The instant between these two from which clocks show what they do at the second."""
    offset = datetime.fromtimestamp(after_s, zone).utcoffset()
    while after_s - before_s > 1:
        middle_s = (before_s + after_s) // 2
        if datetime.fromtimestamp(middle_s, zone).utcoffset() == offset:
            after_s = middle_s
        else:
            before_s = middle_s
    return datetime.fromtimestamp(after_s, UTC)


def _times(minute: str, hour: str) -> str:
    """The times of a day: `at 03:00`, `every 6 hours at minute 0`."""
    minute, hour = _evenly(minute, 60), _evenly(hour, 24)
    if minute.isdigit() and all(part.isdigit() for part in hour.split(",")):
        return "at " + _listed(f"{int(part):02d}:{int(minute):02d}" for part in hour.split(","))
    hours = _steps(hour, "hour")
    if minute == "*" or _is_step(minute):
        every = _steps(minute, "minute")
        return every if hour == "*" else f"{every} of {hours}"
    return f"{hours} at minute {minute}"


def _evenly(field: str, whole: int) -> str:
    """The field, with the times themselves in the place of steps that are not all equally long:
    after minute 56 of */7 comes 0."""
    if not _is_step(field):
        return field
    step = int(field[2:])
    if whole % step:
        return ",".join(map(str, range(0, whole, step)))
    return "*" if step == 1 else field


def _days(day: str, month: str, weekday: str) -> str:
    """The days of a year."""
    found = []
    if day not in ("*", "?"):
        found.append(f"day {day} of the month")
    if weekday not in ("*", "?"):
        found.append(_weekdays(weekday))
    months = "" if month == "*" else f" in month {month}"
    link = " or on " if _either(day, weekday) else " and only on "
    return (f"on {link.join(found)}" if found else "every day") + months


def _weekdays(field: str) -> str:
    parts = field.split(",")
    if all(part.isdigit() for part in parts):
        return _listed(_WEEKDAYS[int(part) % 7] for part in parts)
    return f"weekday {field}"


def _steps(field: str, unit: str) -> str:
    if field == "*":
        return f"every {unit}"
    if _is_step(field):
        return f"every {field[2:]} {unit}s"
    return f"{unit} {field}"


def _is_step(field: str) -> bool:
    return field.startswith("*/") and field[2:].isdigit()


def _listed(parts: Iterable[str]) -> str:
    *most, last = parts
    return f"{', '.join(most)} and {last}" if most else last
