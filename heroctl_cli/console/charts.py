"""Line charts of the last seven days of metric history."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from heroctl_core.base import formatting as base_formatting
from heroctl_core.base.clock import parse_rfc3339
from heroctl_core.responses.resources import SeriesJson

from .formatting import format_number

Points = Mapping[int, float]  # Values by time in milliseconds.
WINDOW_MS: Final = 7 * 24 * 3_600_000
STEP_S: Final = 3600
_WIDTH = 700
_HEIGHT = 48


@dataclass(frozen=True, slots=True)
class LineChart:
    """A line chart with its current value, a secondary label and its SVG points."""

    title: str
    value: str
    secondary_label: str
    points: str


def merge_series_by_time(
    series: Iterable[SeriesJson], combine: Callable[[Iterable[float]], float]
) -> dict[int, float]:
    """Merge several series from /v1/metrics into one value per timestamp, using `combine`."""
    values_by_time: dict[int, list[float]] = {}
    for one_series in series:
        for timestamp, value in one_series["samples"]:
            time_ms = parse_rfc3339(timestamp)
            values_by_time.setdefault(time_ms, []).append(value)
    return {time_ms: combine(values_by_time[time_ms]) for time_ms in sorted(values_by_time)}


def compute_rates_per_minute(values: Points) -> dict[int, float]:
    """Return the increase per minute of a counter for each step but the first.

    A counter that decreases was reset by a restore, and counts as no increase.
    """
    return {
        later: max(0.0, values[later] - values[earlier]) * 60_000 / (later - earlier)
        for earlier, later in pairwise(values)
    }


def build_line_chart(
    title: str,
    values: Points,
    now_ms: int,
    format_value: Callable[[float], str],
    *,
    secondary_label: str = "",
    top: float = 0.0,
) -> LineChart | None:
    """Return a chart of the last seven days, or None if there are fewer than two points.

    `top` is the value at the upper edge, and `secondary_label` is shown next to the current value.
    Both default to the highest value.
    """
    recent = {at: value for at, value in values.items() if at > now_ms - WINDOW_MS}
    if len(recent) < 2:
        return None
    highest = max(recent.values())
    scale = (top or highest * 1.05) or 1.0
    points = " ".join(
        f"{_WIDTH * (1 - (now_ms - at) / WINDOW_MS):.0f},{_HEIGHT * (1 - value / scale):.1f}"
        for at, value in recent.items()
    )
    return LineChart(
        title,
        format_value([*recent.values()][-1]),
        secondary_label or f"max {format_value(highest)}",
        points,
    )


def drop_empty_charts(lines: Sequence[LineChart | None]) -> tuple[LineChart, ...]:
    return tuple(chart for chart in lines if chart is not None)


def format_seconds(value: float) -> str:
    """Format a duration in seconds, or in a larger unit from two minutes on."""
    return f"{value:.0f} s" if value < 120 else base_formatting.format_age(int(value))


def format_count(value: float) -> str:
    """Format a value as a whole number."""
    return format_number(round(value))


def format_size(value: float) -> str:
    """Format a size in bytes, omitting the decimal place from 100 units on."""
    amount, unit = base_formatting.format_size(int(value)).split(" ")
    return f"{float(amount):.0f} {unit}" if float(amount) >= 100 else f"{amount} {unit}"
