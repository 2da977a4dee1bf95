"""Formatting of times, numbers and links for the console. All times are in UTC."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime
from urllib.parse import quote, urlencode

from heroctl_core.base.clock import DAY_MS, parse_rfc3339
from heroctl_core.base.formatting import format_age
from heroctl_core.base.schedule import Schedule, find_cron_error

_LONG_WORD = re.compile(r"([!-~]{19,})")  # Other scripts have their own rules for wrapping.
_WORD_PART = re.compile(r"[^-_./:@=]{1,16}[-_./:@=]{0,3}|.")
_UNBREAKABLE_PART = re.compile(r"(?:^|(?<= ))(?:--?\w[^ ]* (?!-)[^ ]+|[^ ]*)")
_THOUSANDS_SEPARATOR = "\N{NARROW NO-BREAK SPACE}"


def format_number(value: int) -> str:
    """Format an integer in groups of three digits, such as `3 412`."""
    return f"{value:,}".replace(",", _THOUSANDS_SEPARATOR)


def format_time(text: str, now_ms: int, *, omit_today: bool = False) -> str:
    """Format an RFC 3339 time as `Today 07:09`, `Yesterday 16:40` or `18 Dec 09:27`.

    The year is included if it is not the current one.
    """
    at = datetime.fromisoformat(text).astimezone(UTC)
    now = datetime.fromtimestamp(now_ms / 1e3, UTC)
    days = (now.date() - at.date()).days
    if omit_today and days == 0:
        return f"{at:%H:%M}"
    relative_day = {-1: "Tomorrow", 0: "Today", 1: "Yesterday"}.get(days)
    year = "" if at.year == now.year else f" {at.year}"
    return f"{relative_day or f'{at.day} {at:%b}{year}'} {at:%H:%M}"


def format_exact_time(text: str, now_ms: int) -> str:
    """Format an RFC 3339 time to the second, such as `Today 07:09:31`."""
    return f"{format_time(text, now_ms)}:{datetime.fromisoformat(text):%S}"


def list_time_suffixes(times: Sequence[str]) -> list[str]:
    """Return what to append to `format_time` so that `times`, newest first, get distinct labels.

    Times of one minute get their seconds. Those of one second are also numbered from the oldest.
    """
    moments = [datetime.fromisoformat(text).replace(microsecond=0) for text in times]
    per_minute = Counter(moment.replace(second=0) for moment in moments)
    remaining = Counter(moments)
    suffixes = []
    for moment in moments:
        seconds = f":{moment:%S}" if per_minute[moment.replace(second=0)] > 1 else ""
        suffixes.append(seconds + (f" ({remaining[moment]})" if remaining[moment] > 1 else ""))
        remaining[moment] -= 1
    return suffixes


def describe_cron(line: str, zone: str) -> str:
    """Describe a cron expression in words, or return it unchanged if it cannot be parsed.

    The time zone is only displayed, so this machine does not need to know it.
    """
    return f"{line} ({zone})" if find_cron_error(line) else Schedule(line, zone).describe()


def split_for_wrapping(command: str) -> list[str]:
    """Split a command at the points where a line may wrap, keeping options with their values.

    Joining the parts with single spaces gives the exact command, even if a name in it contains
    consecutive spaces.
    """
    return _UNBREAKABLE_PART.findall(command)


def split_long_words(text: str) -> list[str]:
    """Split `text` at the points where a line may wrap inside a long word, such as a name.

    With `overflow-wrap: anywhere`, a table would break short words too to make room for a long one.
    """
    parts = [""]
    for index, piece in enumerate(_LONG_WORD.split(text)):
        first, *others = _WORD_PART.findall(piece) if index % 2 else [piece]
        parts[-1] += first
        parts += others
    return parts


def build_detail_url(page: str, name: str) -> str:
    return f"/{page}/{quote(name, safe='')}"


def build_query_string(**parameters: object) -> str:
    """Return a query string for the parameters, omitting those that are empty."""
    return "?" + urlencode({key: value for key, value in parameters.items() if value})


def format_time_ago(text: str, now_ms: int, suffix: str = "ago") -> str:
    """Format how long ago an RFC 3339 time was, such as `4 hours ago`."""
    seconds = now_ms // 1000 - parse_rfc3339(text) // 1000
    return f"{format_age(max(0, seconds))} {suffix}"


def lowercase_first(text: str) -> str:
    """Lowercase the first letter of a formatted time for use inside a sentence."""
    return text[:1].lower() + text[1:]  # A date starts with a digit and is not affected.


def format_since_time(text: str, now_ms: int) -> str:
    """Format a time to follow the word "since", omitting the date if it is today."""
    return lowercase_first(format_time(text, now_ms, omit_today=True))


def format_due_time(text: str, now_ms: int) -> str:
    """Format a future time as `due at 03:00` or `on 14 January`."""
    at = datetime.fromisoformat(text).astimezone(UTC)
    if at.timestamp() * 1000 - now_ms < DAY_MS:
        return f"due at {at:%H:%M}"
    return f"on {at.day} {at:%B}"


def format_date(text: str, now_ms: int) -> str:
    """Format the date of a time as `14 Nov`, adding the year if it is not the current one."""
    at = datetime.fromisoformat(text).astimezone(UTC)
    now = datetime.fromtimestamp(now_ms / 1e3, UTC)
    return f"{at.day} {at:%b}" + ("" if at.year == now.year else f" {at.year}")
