"""Tests for cron schedules, including daylight saving time."""

from __future__ import annotations

from datetime import UTC, datetime
from importlib.metadata import requires
from itertools import islice
from zoneinfo import ZoneInfo, reset_tzpath

import pytest

from heroctl_core.base.schedule import Schedule, find_cron_error, jitter_ms

HOUR_MS = 3600 * 1000
DAY_MS = 24 * HOUR_MS


def ms(text: str) -> int:
    return int(datetime.fromisoformat(text + "+00:00").timestamp() * 1000)


def format_times(times: list[int]) -> list[str]:
    return [datetime.fromtimestamp(t / 1000, UTC).strftime("%d.%m. %H:%M") for t in times]


def after(line: str, zone: str, start: str, count: int) -> list[str]:
    return format_times(list(islice(Schedule(line, zone).iter_due_after(ms(start)), count)))


def until(line: str, zone: str, end: str, count: int) -> list[str]:
    return format_times(list(islice(Schedule(line, zone).iter_due_backward(ms(end)), count)))


def test_time_zones_work_without_system_files() -> None:
    """Small container images have no time zone database."""
    assert any(line.startswith("tzdata>=") for line in requires("heroctl") or ())
    reset_tzpath(to=[])
    ZoneInfo.clear_cache()
    try:
        assert after("0 3 * * *", "Europe/Lisbon", "2026-04-26T12:00", 1) == ["27.04. 02:00"]
    finally:
        reset_tzpath()
        ZoneInfo.clear_cache()


@pytest.mark.parametrize(
    ("line", "times"),
    [
        ("0 3 * * *", ["27.04. 03:00", "28.04. 03:00"]),
        ("0 */6 * * *", ["26.04. 18:00", "27.04. 00:00"]),
        ("0 3 * * 0", ["03.05. 03:00", "10.05. 03:00"]),
        ("30 2 1 * *", ["01.05. 02:30", "01.06. 02:30"]),
    ],
)
def test_common_schedules(line: str, times: list[str]) -> None:
    assert after(line, "UTC", "2026-04-26T12:00", 2) == times


def test_exact_due_time_counts_as_past() -> None:
    assert after("0 3 * * *", "UTC", "2026-04-26T03:00", 1) == ["27.04. 03:00"]
    assert until("0 3 * * *", "UTC", "2026-04-26T03:00", 1) == ["26.04. 03:00"]
    assert until("0 3 * * *", "UTC", "2026-04-26T02:59", 1) == ["25.04. 03:00"]


def test_skipped_dst_hour_runs_once_after_it() -> None:
    berlin = "Europe/Berlin"
    assert after("30 2 * * *", berlin, "2026-03-28T12:00", 2) == ["29.03. 01:00", "30.03. 00:30"]
    assert until("30 2 * * *", berlin, "2026-03-29T12:00", 2) == ["29.03. 01:00", "28.03. 01:30"]
    quarters = ["29.03. 00:45", "29.03. 01:00", "29.03. 01:15"]
    assert after("*/15 * * * *", berlin, "2026-03-29T00:30", 3) == quarters
    assert until("*/15 * * * *", berlin, "2026-03-29T01:15", 3) == quarters[::-1]


def test_repeated_dst_hour_runs_once() -> None:
    berlin = "Europe/Berlin"
    assert after("30 2 * * *", berlin, "2026-10-24T12:00", 2) == ["25.10. 00:30", "26.10. 01:30"]
    assert until("30 2 * * *", berlin, "2026-10-25T01:10", 1) == ["25.10. 00:30"]
    assert after("0 * * * *", berlin, "2026-10-25T00:10", 1) == ["25.10. 02:00"]
    assert until("0 * * * *", berlin, "2026-10-25T01:59", 1) == ["25.10. 00:00"]


def test_interval_schedules_continue_through_dst_changes() -> None:

    def elapsed(line: str, start: str, count: int) -> list[str]:
        return format_times(
            list(
                islice(
                    Schedule(line, "Europe/Berlin").iter_due_including_repeated_hour(ms(start)),
                    count,
                )
            )
        )

    quarters = ["25.10. 00:45", "25.10. 01:00", "25.10. 01:15"]
    assert elapsed("*/15 * * * *", "2026-10-25T00:30", 3) == quarters
    assert elapsed("*/15 * * * *", "2026-10-25T01:00", 1) == quarters[2:]
    assert elapsed("0 */2 * * *", "2026-03-28T23:30", 2) == ["29.03. 01:00", "29.03. 02:00"]
    assert elapsed("30 2 * * *", "2026-10-24T12:00", 2) == ["25.10. 00:30", "26.10. 01:30"]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("0 3 * * *", "every day at 03:00"),
        ("0 */6 * * *", "every 6 hours at minute 0"),
        ("0 3 * * 0", "on Sunday at 03:00"),
        ("30 2 1 * *", "on day 1 of the month at 02:30"),
        ("* * * * *", "every minute"),
        ("5 3,15 * * 1,4", "on Monday and Thursday at 03:05 and 15:05"),
        ("*/15 8-18 * * 1-5", "on weekday 1-5 every 15 minutes of hour 8-18"),
        ("0 0 29 2 *", "on day 29 of the month in month 2 at 00:00"),
        ("0 3 1 * 1", "on day 1 of the month or on Monday at 03:00"),
        ("0 3 */2 * 1", "on day */2 of the month and only on Monday at 03:00"),
        ("*/7 * * * *", "every hour at minute 0,7,14,21,28,35,42,49,56"),
        ("0 */9 * * *", "every day at 00:00, 09:00 and 18:00"),
        ("*/1 * * * *", "every minute"),
        ("*/15,3 * * * *", "every hour at minute */15,3"),
    ],
)
def test_schedule_is_described_in_words(line: str, words: str) -> None:
    assert Schedule(line, "Europe/Lisbon").describe() == f"{words} (Europe/Lisbon)"


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("0 /6 * * *", '"/6" is not a valid hour'),
        ("60 3 * * *", '"60" is not a valid minute'),
        ("0 3 * * mo", '"mo" is not a valid weekday'),
        ("0 3 0 * *", '"0" is not a valid day'),
        ("0 3 0/2 * *", '"0/2" is not a valid day'),
        ("0 3 L/2 * *", '"L/2" is not a valid day'),
        ("0 23/0 * * *", '"23/0" is not a valid hour'),
        ("0 3 * * 5-9", '"5-9" is not a valid weekday'),
        ("0 3 * * * *", "has 6 fields"),
        ("@daily", "has 1 fields"),
        ("0 3 30 2 *", "never fires"),
    ],
)
def test_invalid_expression_names_the_field(line: str, cause: str) -> None:
    assert cause in str(find_cron_error(line))


@pytest.mark.parametrize(
    ("line", "time"),
    [
        ("0 3-3 * * *", "27.04. 03:00"),
        ("30-30 3 * * *", "27.04. 03:30"),
        ("0 3 5-5 * *", "05.05. 03:00"),
        ("0 3 1 JUN-jun *", "01.06. 03:00"),
        ("0 3 * * 7-7", "03.05. 03:00"),
        ("0 3 * * fri-fri", "01.05. 03:00"),
        ("0 3 */31 * 5", "01.05. 03:00"),
        ("0\u00a03 * * *", "27.04. 03:00"),
    ],
)
def test_single_value_range_means_that_value(line: str, time: str) -> None:
    """In every field; croniter alone reads such a range as every value."""
    assert find_cron_error(line) is None
    assert after(line, "UTC", "2026-04-26T12:00", 1) == [time]


@pytest.mark.parametrize(
    ("line", "times"),
    [
        ("0 23/2 * * *", ["26.04. 23:00", "27.04. 23:00"]),
        ("59/5 3 * * *", ["27.04. 03:59", "28.04. 03:59"]),
        ("0 3 31/2 * *", ["31.05. 03:00", "31.07. 03:00"]),
        ("0 3 1 DEC/3 *", ["01.12. 03:00", "01.12. 03:00"]),
        ("0 3 * * sat/2", ["02.05. 03:00", "09.05. 03:00"]),
        ("0 3 * * 7/3", ["29.04. 03:00", "02.05. 03:00"]),
        ("0 1,20/3 * * *", ["26.04. 20:00", "26.04. 23:00"]),
    ],
)
def test_start_with_a_step_ends_at_the_highest_value(line: str, times: list[str]) -> None:
    """If the start is the highest value, croniter 6.2.2 alone steps through the whole field."""
    assert after(line, "UTC", "2026-04-26T12:00", 2) == times


def test_range_may_wrap_around() -> None:
    times = ["26.04. 22:00", "27.04. 01:00", "27.04. 04:00", "27.04. 22:00"]
    assert after("0 22-6/3 * * *", "UTC", "2026-04-26T12:00", 4) == times


def test_longest_gap_handles_uneven_schedules() -> None:
    assert Schedule("0 3 1,2 * *").estimate_longest_gap_ms() == 30 * DAY_MS
    assert Schedule("0 3 * * *").estimate_longest_gap_ms() == DAY_MS


def test_longest_gap_spans_the_weekend() -> None:
    assert Schedule("*/15 9-17 * * 1-5").estimate_longest_gap_ms() == 63.25 * HOUR_MS
    assert Schedule("*/15 0-9,20 * * *").estimate_longest_gap_ms() == 10.25 * HOUR_MS
    assert Schedule("* * * * *").estimate_longest_gap_ms() == HOUR_MS / 60


def test_jitter_is_deterministic_per_cluster_and_time() -> None:
    lates = {jitter_ms(cluster, time, 600) for cluster in "ab" for time in range(50)}
    assert len(lates) > 90 and min(lates) >= 0 and max(lates) <= 600_000
    assert jitter_ms("a", 1, 600) == jitter_ms("a", 1, 600)
    assert jitter_ms("a", 1, 0) == 0
