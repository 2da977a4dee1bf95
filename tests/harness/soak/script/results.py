"""The measurements of an aged script, and what is required of them."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from ..bounds import TREND_SLACK
from ..requirements import Requirement
from .kills import Phase
from .observations import classify_warning

SNAPSHOT_INTERVAL_H: Final = 24
# A snapshot expires up to a day before the next retention pass, and that run can be killed.
_RETENTION_LAG_DAYS: Final = 2
# A slow run can store a second segment, so a week's segments vary with the load. Something that is
# never deleted grows by at least 60% in the second of two retention periods of eight days or more.
_GROWTH_MAX: Final = 0.33

Usage = Mapping[str, float]


@dataclass(frozen=True, slots=True)
class RunRecord:
    """One run that has closed cleanly, or was killed as planned.

    Attributes:
        name: The day and the hour of the run.
        killed_in: The phase of its kill, or None for a clean run.
        follows_kill: Whether the previous run was killed.
        snapshot_age_s: The age of the newest snapshot in the bucket after the run.
        warnings: What the run has logged as a warning or an error.
    """

    name: str
    killed_in: Phase | None
    follows_kill: bool
    snapshot_age_s: float
    warnings: Sequence[str]


@dataclass(frozen=True, slots=True)
class RestoreRecord:
    """A restore after the run `name`, and the writes of clean runs that it should have had."""

    name: str
    expected_count: int
    missing_count: int
    error: str | None = None


@dataclass(frozen=True, slots=True)
class ScriptHistory:
    """All that was measured. `failure` describes the run that ended the test early, if any."""

    runs: Sequence[RunRecord]
    daily_usage: Sequence[Usage]
    restores: Sequence[RestoreRecord]
    failure: str | None


def judge_history(history: ScriptHistory, retention_days: int) -> list[Requirement]:
    """Return the rows of the final table."""
    rows = [
        judge_snapshot_age(history.runs),
        judge_growth(history.daily_usage, retention_days),
        judge_restores(history.restores),
    ]
    if history.failure:  # A test that ended early can miss a requirement, but cannot meet it.
        rows = [replace(each, is_met=None) if each.is_met else each for each in rows]
    measured = history.failure or f"none in {len(history.runs)} runs"
    return [*rows, Requirement("runs that need an operator", "none", measured, not history.failure)]


def judge_snapshot_age(runs: Sequence[RunRecord]) -> Requirement:
    """Judge the clean run that left the oldest snapshot as the newest one."""
    subject = "the newest snapshot after a clean run"
    required = f"at most {SNAPSHOT_INTERVAL_H} h old"
    clean = [run for run in runs if run.killed_in is None]
    if not clean:
        return Requirement(subject, required, "no clean run", is_met=None)
    worst = max(clean, key=lambda run: run.snapshot_age_s)
    late_count = sum(run.snapshot_age_s > SNAPSHOT_INTERVAL_H * 3600 for run in clean)
    age_h = worst.snapshot_age_s / 3600
    age = "no snapshot" if math.isinf(age_h) else f"at most {age_h:.3f} h"
    measured = f"{age} ({worst.name}); too old after {late_count} of {len(clean)} runs"
    return Requirement(subject, required, measured, late_count == 0)


def judge_growth(daily_usage: Sequence[Usage], retention_days: int) -> Requirement:
    """Compare each quantity's peak in the first retention period with its peak afterwards."""
    subject = "objects in the bucket, and any kept disk"
    level_day = retention_days + _RETENTION_LAG_DAYS
    required = (
        f"after day {level_day}, each peak grows by at most {_GROWTH_MAX:.0%} + {TREND_SLACK}"
    )
    if len(daily_usage) <= level_day:
        return Requirement(subject, required, "too few days", is_met=None)
    figures = []
    is_growing = False
    for name in dict.fromkeys(name for usage in daily_usage for name in usage):
        early = max(usage.get(name, 0) for usage in daily_usage[:level_day])
        late = max(usage.get(name, 0) for usage in daily_usage[level_day:])
        has_grown = late > early * (1 + _GROWTH_MAX) + TREND_SLACK
        figures.append(f"{name} {early:g} to {late:g}{' (GROWING)' if has_grown else ''}")
        is_growing |= has_grown
    is_conclusive = is_growing or len(daily_usage) >= 2 * retention_days
    return Requirement(
        subject, required, ", ".join(figures), not is_growing if is_conclusive else None
    )


def judge_restores(restores: Sequence[RestoreRecord]) -> Requirement:
    """Judge every restore, because a later snapshot can hide an earlier loss."""
    subject = "writes of runs that closed cleanly"
    required = "all restored"
    if not restores:
        return Requirement(subject, required, "no restore", is_met=None)
    failed = [each for each in restores if each.missing_count or each.error]
    if not failed:
        measured = f"none missing in {len(restores)} restores; {restores[-1].expected_count} writes"
        return Requirement(subject, required, measured, is_met=True)
    first = failed[0]
    problem = first.error or f"{first.missing_count} of {first.expected_count} writes are missing"
    measured = f"{len(failed)} of {len(restores)} restores failed, first on {first.name}: {problem}"
    return Requirement(subject, required, measured, is_met=False)


def count_kills(runs: Sequence[RunRecord]) -> Counter[Phase]:
    """Return the number of kills in each phase."""
    return Counter(run.killed_in for run in runs if run.killed_in is not None)


def format_kills(runs: Sequence[RunRecord]) -> str:
    """Return a line with the number of kills in each phase."""
    counts = count_kills(runs)
    phases = ", ".join(f"{counts[phase]} in {phase}" for phase in Phase)
    return f"killed {counts.total()} of {len(runs)} runs: {phases}"


def format_warnings(runs: Sequence[RunRecord]) -> str:
    """Return each kind of warning with its count. Those that follow a kill are listed apart."""
    lines = []
    for title, follows_kill in (("routine runs", False), ("runs after a kill", True)):
        warnings = (
            each for run in runs if run.follows_kill == follows_kill for each in run.warnings
        )
        counts = Counter(map(classify_warning, warnings))
        lines.append(f"warnings of {title}: {counts.total() or 'none'}")
        lines += (f"{count:7}  {kind}" for kind, count in counts.most_common())
    return "\n".join(lines)
