"""The times that `--at` accepts."""

from __future__ import annotations

import re
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from heroctl_core.errors import CommandRejected
from heroctl_core.recovery.source.target_time import parse_target_time

NOW_MS = 1_800_000_000_123
BERLIN = ZoneInfo("Europe/Berlin")


def end_of(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * 1000 + 999


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("10 minutes ago", 600),
        (" 1  Hour 5 min AGO ", 3900),
        ("1h30m ago", 5400),
        ("90s ago", 90),
        ("2 MIN ago", 120),
        ("2 days ago", 172_800),
        ("1 week ago", 604_800),
    ],
)
def test_relative_time_counts_back_from_now(text: str, seconds: int) -> None:
    assert parse_target_time(text, NOW_MS) == NOW_MS - seconds * 1000


@pytest.mark.parametrize(
    "text",
    [
        *("", "ago", "10 minutes", "10 ago", "-5m ago", "1.5h ago", "1 month ago", "yesterday"),
        *("999999999 weeks ago", "2026-02-30T00:00:00", "0001-01-01T00:00:00+10:00", "1m" * 5000),
        *("1M ago", "2 M 3d ago"),
    ],
    ids=lambda text: text[:30],
)
def test_anything_else_is_refused(text: str) -> None:
    with pytest.raises(CommandRejected, match="allowed: a time"):
        parse_target_time(text, NOW_MS)


def test_absolute_time_includes_its_whole_second() -> None:
    end_ms = end_of("2026-07-01T10:00:00Z")
    assert parse_target_time("2026-07-01T10:00:00Z", NOW_MS, BERLIN) == end_ms
    assert parse_target_time("2026-07-01 12:00", NOW_MS, BERLIN) == end_ms
    assert parse_target_time("2026-07-01T12:00:00.250", NOW_MS, BERLIN) == end_ms - 749


@pytest.mark.parametrize(
    ("day", "problem", "utc_times"),
    [
        ("2026-10-25", "occurs twice", ["00:30", "01:30"]),
        ("2026-03-29", "does not exist", ["01:30", "00:30"]),
    ],
)
def test_clock_change_is_refused_with_both_alternatives(
    day: str, problem: str, utc_times: list[str]
) -> None:
    with pytest.raises(CommandRejected, match=problem) as refused:
        parse_target_time(f"{day}T02:30:00", NOW_MS, BERLIN)
    alternatives = re.findall(r"--at ([^ ;]+)", str(refused.value.hint))
    assert [parse_target_time(each, NOW_MS, BERLIN) for each in alternatives] == [
        end_of(f"{day}T{time}Z") for time in utc_times
    ]
    assert parse_target_time(f"{day}T03:00:00", NOW_MS, BERLIN)


def test_explicit_zero_milliseconds_do_not_include_the_rest_of_the_second() -> None:
    end_ms = end_of("2027-01-01T14:05:00Z")
    assert parse_target_time("2027-01-01T14:05:00.000Z", NOW_MS) == end_ms - 999
