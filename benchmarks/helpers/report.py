"""Print figures next to their goals, as text or as one JSON object."""

from __future__ import annotations

import json
import os
import platform
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from benchmarks.helpers.scale import IS_SMALL, SMALL_NOTE


@dataclass(frozen=True, slots=True)
class Line:
    """A figure's key, label, unit and optional upper or lower goal."""

    key: str
    text: str
    unit: str
    at_most: float | None = None
    at_least: float | None = None


def show(
    question: str,
    lines: Sequence[Line],
    figures: Mapping[str, float],
    *,
    as_json: bool,
    notes: Iterable[str] = (),
) -> int:
    """Print the figures listed in `lines`. Return 0, even if a goal is missed."""
    notes = list(notes)
    if IS_SMALL:
        notes.append(SMALL_NOTE)
    figures = {line.key: figures[line.key] for line in lines if line.key in figures}
    if as_json:
        print(json.dumps(_build_json(question, lines, figures, notes), indent=2))
        return 0
    print(question)
    for line in lines:
        if line.key in figures:
            print(format_line(line, figures[line.key]))
    for note in notes:
        print(f"  note: {note}")
    return 0


def format_line(line: Line, value: float) -> str:
    """Return one figure with its label, unit and goal."""
    number = _format_number(value)
    goal = _format_goal(line, value)
    return f"  {line.text:<52} {number:>10} {line.unit:<9} {goal}"


def percentile(values: Sequence[float], share: float) -> float:
    """Return the value below which `share` of the values lie."""
    return sorted(values)[min(len(values) - 1, int(len(values) * share))]


def _build_json(
    question: str, lines: Sequence[Line], figures: Mapping[str, float], notes: list[str]
) -> dict[str, Any]:
    goals = {line.key: line for line in lines}
    shown: dict[str, Any] = {}
    for key, value in figures.items():
        line = goals[key]
        shown[key] = {"value": value, "unit": line.unit}
        if line.at_most is not None:
            shown[key]["at_most"] = line.at_most
        if line.at_least is not None:
            shown[key]["at_least"] = line.at_least
    machine = {
        "cpus": os.cpu_count(),
        "load_average": round(os.getloadavg()[0], 2),
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.machine()}",
    }
    return {"question": question, "machine": machine, "figures": shown, "notes": notes}


def _format_number(value: float) -> str:
    if value >= 1000:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def _format_goal(line: Line, value: float) -> str:
    if line.at_most is not None:
        is_reached = value <= line.at_most
        arguments = f"at most {line.at_most:g}"
    elif line.at_least is not None:
        is_reached = value >= line.at_least
        arguments = f"at least {line.at_least:,g}"
    else:
        return ""
    return f"goal {arguments}: {'reached' if is_reached else 'missed'}"
