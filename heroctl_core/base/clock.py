"""Time as something that is handed in, so that tests and the simulator own it."""

from __future__ import annotations

import re
import sys
import time
from datetime import UTC, datetime
from typing import Final, Protocol

SLACK_MS: Final = 3_600_000  # clocks may differ by so much
LAST_MS: Final = 253_402_300_799_999  # the end of the year 9999, where RFC 3339 ends
_FIRST_MS: Final = -30_610_224_000_000  # the first year with four digits
_UNITS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_SPAN: Final = re.compile(r"([0-9]{1,6})([smhd])")
_SECONDS: Final = range(10**8, 10**11)  # as milliseconds these are days of 1970 to 1973
# What OpenSSL says of a certificate that is not valid at this time.
EXPIRED: Final = "certificate has expired"
NOT_YET_VALID: Final = "certificate is not yet valid"


class Clock(Protocol):
    """Two clocks: one that only goes forward, one that people read."""

    def monotonic_s(self) -> float:
        """Seconds since some start; never goes back."""

    def time_ms(self) -> int:
        """Milliseconds since 1970 in UTC; may jump."""


class SystemClock:
    """The clocks of the machine."""

    monotonic_s = staticmethod(time.monotonic)  # asked some forty times for each write

    def time_ms(self) -> int:
        return time.time_ns() // 1_000_000


def is_seconds(value: object) -> bool:
    """Return whether a value is a non-negative number that can be added to a clock reading."""
    if type(value) is int:
        return 0 <= value <= sys.float_info.max
    return type(value) is float and value >= 0


def awake_s() -> float:
    """Seconds since this machine started, those included in which it slept."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def rfc3339(time_ms: int) -> str:
    """The text form of a time in UTC with seconds, as in 2026-04-26T03:00:00Z (RFC 3339).

    A time outside the years 1000 to 9999 is shown as the nearest time within them."""
    time_ms = min(max(time_ms, _FIRST_MS), LAST_MS)
    return datetime.fromtimestamp(time_ms / 1000, tz=UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def rfc3339_ms(time_ms: int) -> str:
    """The same with milliseconds, as in 2026-04-26T03:00:00.125Z."""
    time_ms = min(max(time_ms, _FIRST_MS), LAST_MS)
    whole = datetime.fromtimestamp(time_ms // 1000, UTC).isoformat()  # quicker than strftime
    return f"{whole[:19]}.{time_ms % 1000:03d}Z"


def time_as_given(time_ms: int) -> str:
    """As somebody may have written it: with milliseconds where there are any."""
    return rfc3339_ms(time_ms) if time_ms % 1000 else rfc3339(time_ms)


def span_s(text: str) -> int | None:
    """The seconds of a span, as in 90s, 30m, 24h, 7d; None for anything else."""
    found = _SPAN.fullmatch(text)
    return None if found is None else int(found[1]) * _UNITS[found[2]]


def unix_ms(number: int) -> int:
    """Milliseconds since 1970 of a number that is that, or seconds since then, as `date +%s`."""
    return number * 1000 if number in _SECONDS else number


def is_misdated(time_ms: int, now_ms: int) -> bool:
    """Whether what is on record for a time is from a clock that was ahead, and was put right since:
    it says nothing of when it was."""
    return time_ms > now_ms + SLACK_MS


def is_by_date(why: str) -> bool:
    """Whether a certificate is refused because of its dates, by `why` in OpenSSL's words. A wrong
    clock looks the same."""
    return plain_refusal(why) in (EXPIRED, NOT_YET_VALID)


def plain_refusal(why: str) -> str:
    """OpenSSL's words without the advice that 3.6 adds to them: ours says more of the clock."""
    return why.removesuffix(" or the system clock is incorrect")


def clock_first(why: str, hint: str) -> str:
    """What to do about a refused certificate: `hint`, and before it a look at this machine's clock
    where that may be what is wrong."""
    if not is_by_date(why):
        return hint
    shown = rfc3339(SystemClock().time_ms())
    return f"this machine's clock shows {shown}: if that is wrong, set it; else {hint}"
