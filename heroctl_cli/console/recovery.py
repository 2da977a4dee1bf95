"""Restore test history: a monthly chart of recovery times and a list of recent tests."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import groupby
from typing import Final

from heroctl_core.responses.backups import RestoreTestJson

from .formatting import list_time_suffixes
from .page import StatusBadge

_MONTHS: Final = 12
_COLUMN_WIDTH: Final = 100  # The width of one month in the chart.
_HEIGHT: Final = 72.0
_TOP: Final = 11.2  # The longest recovery time is drawn just below the top edge.
VERDICTS: Final[Mapping[str, StatusBadge]] = {
    "passed": StatusBadge("ok", "passed"),
    "failed": StatusBadge("bad", "failed"),
    "error": StatusBadge("warn", "inconclusive"),
    "cannot_test": StatusBadge("warn", "inconclusive"),
}


@dataclass(frozen=True, slots=True)
class RecoveryMonth:
    """The latest restore test of a month: `seconds` if it passed, or `state` if it did not."""

    name: str
    seconds: int | None = None
    state: StatusBadge | None = None


@dataclass(frozen=True, slots=True)
class RecoveryChart:
    """The last twelve months, oldest first. `line` and `dots` are the chart's SVG paths."""

    months: tuple[RecoveryMonth, ...]
    line: str
    dots: str


@dataclass(frozen=True, slots=True)
class RestoreTestRow:
    """One restore test in the list of recent tests."""

    at: str
    time_suffix: str
    state: StatusBadge
    seconds: int | None
    source: str


def build_recovery_chart(tests: Sequence[RestoreTestJson], now_ms: int) -> RecoveryChart:
    """Build the chart of the last twelve months from `tests`, which are newest first."""
    now = datetime.fromtimestamp(now_ms / 1000, UTC)
    current_month = now.year * 12 + now.month - 1
    newest: dict[int, RestoreTestJson] = {}
    for test in tests:
        at = datetime.fromisoformat(test["started_at"]).astimezone(UTC)
        newest.setdefault(at.year * 12 + at.month - 1, test)
    months = tuple(
        _build_monthly_test_result(n, newest.get(n))
        for n in range(current_month - _MONTHS + 1, current_month + 1)
    )
    return RecoveryChart(months, *_build_recovery_chart_svg_paths(months))


def list_recent_restore_tests(
    tests: Sequence[RestoreTestJson], limit: int
) -> tuple[RestoreTestRow, ...]:
    """Return table rows for the `limit` most recent restore tests."""
    suffixes = list_time_suffixes([test["started_at"] for test in tests])
    return tuple(
        RestoreTestRow(
            test["started_at"],
            suffix,
            VERDICTS[test["verdict"]],
            round_recovery_time_s(test),
            (test["destination"] or "").removeprefix("local@"),
        )
        for test, suffix in zip(tests[:limit], suffixes, strict=False)
    )


def round_recovery_time_s(test: RestoreTestJson) -> int | None:
    """Return a test's recovery time in whole seconds, as `heroctl backup test` reports it."""
    return None if test["recovery_s"] is None else max(1, round(test["recovery_s"]))


def find_last_recovery_time_s(tests: Sequence[RestoreTestJson]) -> int | None:
    return next(
        (round_recovery_time_s(test) for test in tests if test["verdict"] == "passed"), None
    )


def _build_monthly_test_result(number: int, test: RestoreTestJson | None) -> RecoveryMonth:
    name = f"{datetime(2000, number % 12 + 1, 1, tzinfo=UTC):%b}"
    if test is None:
        return RecoveryMonth(name)
    if test["verdict"] != "passed":
        return RecoveryMonth(name, state=VERDICTS[test["verdict"]])
    return RecoveryMonth(name, round_recovery_time_s(test))


def _build_recovery_chart_svg_paths(months: Sequence[RecoveryMonth]) -> tuple[str, str]:
    """Return the SVG paths of the line and the dots. The line breaks at months without data."""
    longest = max((month.seconds or 0 for month in months), default=0) or 1
    points = [
        None if month.seconds is None else _format_svg_point(number, month.seconds / longest)
        for number, month in enumerate(months)
    ]
    runs: Iterator[list[str]] = (
        [point for point in run if point]
        for has_any, run in groupby(points, lambda point: point is not None)
        if has_any
    )
    line = "".join("M" + "L".join(run) for run in runs)
    return line, "".join(f"M{point}h0" for point in points if point)


def _format_svg_point(number: int, share: float) -> str:
    x = number * _COLUMN_WIDTH + _COLUMN_WIDTH // 2
    y = _HEIGHT - (_HEIGHT - _TOP) * share
    return f"{x} {y:.1f}"
