"""An injectable clock, which tests and the simulator replace, and the text forms of times."""

from __future__ import annotations

import re
import sys
import time
from datetime import UTC, datetime, timedelta
from typing import Final, Protocol

from .deferred import LazyPattern

DAY_MS: Final = 86_400_000

CLOCK_SKEW_MS: Final = 3_600_000  # the tolerated difference between clocks
MAX_TIME_MS: Final = 253_402_300_799_999  # the end of the year 9999, the limit of RFC 3339
_MIN_TIME_MS: Final = -30_610_224_000_000  # the start of the first four-digit year
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_SECONDS_PER_UNIT: Final = {
    name: seconds
    for names, seconds in (
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", 86_400),
        ("w week weeks", 7 * 86_400),
    )
    for name in names.split()
}
_DURATION_TERM: Final = re.compile(r"([0-9]{1,9}) ?([a-z]+)")
_DURATION: Final = LazyPattern(rf"(?:{_DURATION_TERM.pattern} ?)+")
_CAPITAL_M: Final = LazyPattern(r"(?<![A-Za-z])M(?![A-Za-z])")  # Other tools read it as months.
# As milliseconds, these would be dates from 1970 to 1973.
_UNIX_SECONDS_RANGE: Final = range(10**8, 10**11)


class Clock(Protocol):
    """A source of monotonic time and wall-clock time."""

    def monotonic_s(self) -> float:
        """Return monotonic time in seconds since an arbitrary starting point."""

    def time_ms(self) -> int:
        """Return wall-clock time in Unix milliseconds. It may jump in either direction."""


class SystemClock:
    """The operating system's monotonic and wall clocks."""

    monotonic_s = staticmethod(time.monotonic)  # Each write calls this about 40 times.

    def time_ms(self) -> int:
        return time.time_ns() // 1_000_000


def is_valid_duration_s(value: object) -> bool:
    """Return whether a value is a non-negative number that can be added to a clock reading."""
    if type(value) is int:
        return 0 <= value <= sys.float_info.max
    return type(value) is float and value >= 0


def rfc3339(time_ms: int) -> str:
    """Format Unix milliseconds as an RFC 3339 time in UTC, such as 2026-04-26T03:00:00Z.

    A time outside the years 1000 to 9999 is clamped to that range.
    """
    time_ms = min(max(time_ms, _MIN_TIME_MS), MAX_TIME_MS)
    iso_text = datetime.fromtimestamp(time_ms // 1000, UTC).isoformat()  # faster than strftime
    return f"{iso_text[:19]}Z"


def format_optional_time(time_ms: int | None) -> str | None:
    """Format a time as `rfc3339` does. None stays None."""
    return None if time_ms is None else rfc3339(time_ms)


def rfc3339_ms(time_ms: int) -> str:
    """Format a time as RFC 3339 with milliseconds, such as 2026-04-26T03:00:00.125Z."""
    time_ms = min(max(time_ms, _MIN_TIME_MS), MAX_TIME_MS)
    iso_text = datetime.fromtimestamp(time_ms // 1000, UTC).isoformat()
    return f"{iso_text[:19]}.{time_ms % 1000:03d}Z"


def format_timestamp(time_ms: int) -> str:
    """Format a time as RFC 3339, including milliseconds only if they are not zero."""
    return rfc3339_ms(time_ms) if time_ms % 1000 else rfc3339(time_ms)


def parse_rfc3339(text: str) -> int:
    """Parse a time into Unix milliseconds, or raise ValueError, also if it has no time zone."""
    moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        raise ValueError("the time has no time zone")
    return datetime_to_ms(moment)


def parse_optional_time(text: str | None) -> int | None:
    """Parse a time as `parse_rfc3339` does. None stays None."""
    return None if text is None else parse_rfc3339(text)


def datetime_to_ms(moment: datetime) -> int:
    """Convert a time with a zone to Unix milliseconds. `timestamp()` can be off by one."""
    return (moment - _EPOCH) // _MILLISECOND


def parse_duration_s(text: str) -> int | None:
    """Parse a duration such as 90s, 1h30m or `10 minutes` into seconds; return None if invalid."""
    words = " ".join(text.lower().split())
    if not _DURATION.fullmatch(words) or _CAPITAL_M.search(text):
        return None
    terms = _DURATION_TERM.findall(words)
    if any(unit not in _SECONDS_PER_UNIT for _, unit in terms):
        return None
    seconds = sum(int(count) * _SECONDS_PER_UNIT[unit] for count, unit in terms)
    return seconds if seconds * 1000 <= MAX_TIME_MS else None


def to_unix_ms(number: int) -> int:
    """Convert a Unix timestamp in either seconds or milliseconds to milliseconds."""
    return number * 1000 if number in _UNIX_SECONDS_RANGE else number


def is_future_dated(time_ms: int, now_ms: int) -> bool:
    """Check whether a timestamp is too far in the future to be explained by clock skew.

    Such a timestamp came from a clock that was wrong, so it does not show when the event happened.
    """
    return time_ms > now_ms + CLOCK_SKEW_MS
