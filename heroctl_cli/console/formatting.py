"""How pages write times and numbers. Times are UTC; no I/O."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from urllib.parse import quote, urlencode

from heroctl_core.base.formatting import age
from heroctl_core.base.schedule import Schedule, complaint

_DAY_MS = 86_400_000
_PIECE = re.compile(r"(?:^|(?<= ))(?:--?\w[^ ]* (?!-)[^ ]+|[^ ]*)")
_GROUP = "\N{NARROW NO-BREAK SPACE}"


def number(value: int) -> str:
    """A whole number in groups of three digits: 3 412."""
    return f"{value:,}".replace(",", _GROUP)


def moment(text: str, now_ms: int) -> str:
    """A time in RFC 3339 as one looks it up: Today 07:09, Yesterday 16:40, 18 Dec 09:27, and with
    the year when it is another one."""
    at, now = (
        datetime.fromisoformat(text).astimezone(UTC),
        datetime.fromtimestamp(now_ms / 1e3, UTC),
    )
    days = (now.date() - at.date()).days
    near = {-1: "Tomorrow", 0: "Today", 1: "Yesterday"}.get(days)
    year = "" if at.year == now.year else f" {at.year}"
    return f"{near or f'{at.day} {at:%b}{year}'} {at:%H:%M}"


def describe_cron(line: str, zone: str) -> str:
    """Put a cron line into words, or show it as it is. This machine need not know the zone."""
    words = line if complaint(line) else Schedule(line).words().removesuffix(" (UTC)")
    return f"{words} ({zone})"


def unbroken(command: str) -> list[str]:
    """The pieces of a command between which a line may end: an option stays with its value. With
    one space between them they are the command again, which may name something with two."""
    return _PIECE.findall(command)


def link(page: str, name: str) -> str:
    """The address of the page about the one thing of that name."""
    return f"/{page}/{quote(name, safe='')}"


def query(**asked: object) -> str:
    """The end of an address that asks for this; what is empty is left out."""
    return "?" + urlencode({key: value for key, value in asked.items() if value})


def ago(text: str, now_ms: int) -> str:
    """How long a time in RFC 3339 is past, as one judges it: 4 hours ago."""
    seconds = now_ms // 1000 - int(datetime.fromisoformat(text).timestamp())
    return f"{age(max(0, seconds))} ago"


def inside(told: str) -> str:
    """What `moment` gave, inside a sentence: yesterday 16:40."""
    return told[:1].lower() + told[1:]  # a date begins with its day


def since(text: str, now_ms: int) -> str:
    """A time behind `since`: 04:11 of today, else with its day."""
    return inside(moment(text, now_ms).removeprefix("Today "))


def due(text: str, now_ms: int) -> str:
    """A time to come: due at 03:00, or on 14 January."""
    at = datetime.fromisoformat(text).astimezone(UTC)
    if at.timestamp() * 1000 - now_ms < _DAY_MS:
        return f"due at {at:%H:%M}"
    return f"on {at.day} {at:%B}"


def day(text: str, now_ms: int) -> str:
    """The day of a time: 14 Nov, and with the year when it is another one."""
    at, now = (
        datetime.fromisoformat(text).astimezone(UTC),
        datetime.fromtimestamp(now_ms / 1e3, UTC),
    )
    return f"{at.day} {at:%b}" + ("" if at.year == now.year else f" {at.year}")
