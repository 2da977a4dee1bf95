"""Seven days as lines: one picture for each series of the metric history. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from typing import Any, Final

from heroctl_core.base.formatting import age, size

from .formatting import number

Points = Mapping[int, float]  # by time in milliseconds
DAYS_MS: Final = 7 * 24 * 3_600_000
STEP_S: Final = 3600
_WIDTH, _HEIGHT = 700, 48


@dataclass(frozen=True, slots=True)
class Line:
    """A picture with its numbers: what holds now, and a second one beside it."""

    title: str
    now: str
    beside: str
    points: str


def by_time(
    series: Iterable[Mapping[str, Any]], join: Callable[[Iterable[float]], float]
) -> dict[int, float]:
    """One value for each step of several series, as /v1/metrics gives them."""
    found: dict[int, list[float]] = {}
    for each in series:
        for at, value in each["samples"]:
            time_ms = round(datetime.fromisoformat(at).timestamp() * 1000)
            found.setdefault(time_ms, []).append(value)
    return {time_ms: join(found[time_ms]) for time_ms in sorted(found)}


def rates(values: Points) -> dict[int, float]:
    """How much a number that only rises rose in a minute, for each step but the first. One that
    fell was put back by a restore."""
    return {
        later: max(0.0, values[later] - values[before]) * 60_000 / (later - before)
        for before, later in pairwise(values)
    }


def line(
    title: str,
    values: Points,
    now_ms: int,
    shown: Callable[[float], str],
    *,
    beside: str = "",
    top: float = 0.0,
) -> Line | None:
    """The picture of the last seven days; None while there is nothing to draw. `top`: the value at
    the upper edge, else the highest; `beside`: else that is told."""
    recent = {at: value for at, value in values.items() if at > now_ms - DAYS_MS}
    if len(recent) < 2:
        return None
    highest = max(recent.values())
    scale = (top or highest * 1.05) or 1.0
    points = " ".join(
        f"{_WIDTH * (1 - (now_ms - at) / DAYS_MS):.0f},{_HEIGHT * (1 - value / scale):.1f}"
        for at, value in recent.items()
    )
    return Line(title, shown([*recent.values()][-1]), beside or f"most {shown(highest)}", points)


def drawn(lines: Sequence[Line | None]) -> tuple[Line, ...]:
    """Those that there are."""
    return tuple(each for each in lines if each is not None)


def seconds(value: float) -> str:
    """A span as one judges it."""
    return f"{value:.0f} s" if value < 120 else age(int(value))


def milliseconds(value: float) -> str:
    """A short one."""
    return f"{value * 1000:.0f} ms" if value >= 0.01 else f"{value * 1000:.1f} ms"


def whole(value: float) -> str:
    """A count."""
    return number(round(value))


def room(value: float) -> str:
    """Bytes, without a decimal where it says little."""
    amount, unit = size(int(value)).split(" ")
    return f"{float(amount):.0f} {unit}" if float(amount) >= 100 else f"{amount} {unit}"
