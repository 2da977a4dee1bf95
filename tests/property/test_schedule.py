"""Cron schedules, compared with cronsim and checked for consistency."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise, takewhile
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim
from hypothesis import example, given
from hypothesis import strategies as st

from heroctl_core.base.schedule import Schedule, find_cron_error

ZONES = ("UTC", "Europe/Berlin", "America/Sao_Paulo", "Australia/Lord_Howe", "Asia/Kathmandu")
HOUR_MS = 3_600_000


def cron_fields(lowest: int, highest: int, *names: str) -> st.SearchStrategy[str]:
    """Return a strategy for one cron(8) field: stars, values, ranges, steps and lists."""
    value = st.integers(lowest, highest)
    step = st.sampled_from(["", "/1", "/2", "/7", "/40"])
    ends = st.tuples(value, value).map(sorted) | value.map(lambda one: (one, one))
    a_range = st.tuples(ends, step).map(lambda found: "{0[0]}-{0[1]}{1}".format(*found))
    parts = [value.map(str), a_range, *([st.sampled_from(names)] if names else [])]
    listed = st.lists(st.one_of(parts), min_size=1, max_size=3).map(",".join)
    return st.just("*") | step.map(lambda every: "*" + every) | listed


lines = st.tuples(
    cron_fields(0, 59),
    cron_fields(0, 23),
    cron_fields(1, 28),  # These days exist in every month, so no times are years apart.
    cron_fields(1, 12, "JAN-jan", "mar", "oct-dec/2"),
    cron_fields(0, 7, "sun-sun", "MON-FRI", "sat"),
).map(" ".join)
times = st.datetimes(datetime(2024, 1, 1), datetime(2030, 1, 1)).map(
    lambda moment: int(moment.replace(tzinfo=UTC, microsecond=0).timestamp()) * 1000
)


@given(lines, times)
def test_times_match_cronsim(line: str, start_ms: int) -> None:
    """Only UTC is compared, because cronsim has different rules for clock changes."""
    start = datetime.fromtimestamp(start_ms / 1000, UTC)
    expected = [int(t.timestamp()) * 1000 for t in islice(CronSim(line, start), 5)]
    assert find_cron_error(line) is None
    assert list(islice(Schedule(line).iter_due_after(start_ms), 5)) == expected


@given(lines, st.sampled_from(ZONES), times)
def test_backward_iteration_gives_same_times(line: str, zone: str, start_ms: int) -> None:
    schedule = Schedule(line, zone)
    later = list(islice(schedule.iter_due_after(start_ms), 6))
    assert later == sorted(set(later)) and later[0] > start_ms
    for moment in (later[-1], later[-1] + HOUR_MS // 4):
        back = list(takewhile(lambda time: time > start_ms, schedule.iter_due_backward(moment)))
        assert set(later) <= set(back)
        assert back == sorted(set(back), reverse=True)


@pytest.mark.slow
@given(st.sampled_from(ZONES), st.integers(0, 23), times)
def test_daily_schedule_runs_once_on_clock_change_days(zone: str, hour: int, start_ms: int) -> None:
    found = list(islice(Schedule(f"30 {hour} * * *", zone).iter_due_after(start_ms), 300))
    gaps = {timedelta(milliseconds=b - a) for a, b in pairwise(found)}
    assert gaps and all(
        timedelta(hours=22, minutes=30) <= gap <= timedelta(hours=25) for gap in gaps
    )


@given(
    st.sampled_from(ZONES),
    st.sampled_from(["*/15 * * * *", "50 * * * *", "* * * * *"]),
    times.map(lambda time: time // 60_000 * 60_000),
)
@example("Europe/Berlin", "*/15 * * * *", 1_792_882_800_000)  # the night of 25 October 2026
@example("Europe/Berlin", "50 * * * *", 1_774_738_800_000)  # and that of 29 March
@example("Australia/Lord_Howe", "50 * * * *", 1_775_313_000_000)  # half an hour is repeated
def test_hourly_schedule_follows_repeated_and_skipped_hours(
    zone: str, line: str, start_ms: int
) -> None:
    shown = re.compile({"*/15": "(00|15|30|45)", "50": "50", "*": ".."}[line.split()[0]])
    minutes = range(start_ms // 1000 + 60, start_ms // 1000 + 6 * 3600, 60)
    expected = [
        second * 1000
        for second in minutes
        if shown.fullmatch(f"{datetime.fromtimestamp(second, ZoneInfo(zone)):%M}")
    ]
    assert (
        list(islice(Schedule(line, zone).iter_due_including_repeated_hour(start_ms), len(expected)))
        == expected
    )
