"""The pure rule for every limit that fills up. It is registered in `rules.RULES`."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

from ..base.clock import DAY_MS
from ..base.formatting import format_size
from ..state.sizing import RESERVE_BYTES
from ..values.alerts import AlertProblem, ProblemsBySubject
from .facts import AlertFacts, LimitUsage

WARNING_FRACTION: Final = 0.8
FULL_FRACTION: Final = 0.99  # A write of several items is refused before the very last one is used.
ACCEPTED_DAYS: Final = 90
MEMORY: Final = "memory"  # Its usage is the result of the sizing rule, without the reserve.


def find_nearly_reached_limits(facts: AlertFacts) -> ProblemsBySubject:
    """Report the limits that are mostly used, unless an operator has recently accepted that."""
    problems = {}
    for usage in facts.usage:
        if usage.fraction < WARNING_FRACTION:
            continue
        accepted_ms = facts.acknowledged_ms.get(("limit_nearly_reached", usage.name))
        problem = _describe_usage(usage, facts)
        if usage.fraction >= FULL_FRACTION:
            problems[usage.name] = problem
        elif accepted_ms is None or abs(facts.now_ms - accepted_ms) >= ACCEPTED_DAYS * DAY_MS:
            problems[usage.name] = replace(
                problem,
                cause="",
                advice=f"{problem.advice}; if this level is intended, acknowledge the alert, "
                f"which ends it for {ACCEPTED_DAYS} days",
                commands=(usage.list_command, "heroctl alert acknowledge limit_nearly_reached {}"),
            )
    return problems


def _describe_usage(usage: LimitUsage, facts: AlertFacts) -> AlertProblem:
    """Describe a limit that is reached."""
    text = f"{usage.used:,} of {usage.limit:,} {usage.unit} are in use"
    cause = "writes beyond the limit are refused"
    advice = "find and remove what is no longer needed"
    if usage.name == MEMORY:
        needed_bytes = usage.used + RESERVE_BYTES
        needed = format_size(needed_bytes)
        text = f"{facts.node} needs {needed} of memory, and has {format_size(usage.limit)}"
        cause = "it may run out during a restore, a restore test or while it catches up"
        enough_mb = math.floor(max(needed_bytes, usage.used / WARNING_FRACTION) / 1e6) + 1
        advice = f"give its machine or container at least {enough_mb:,} MB, or {advice}"
    elif usage.is_local:
        setting = "max_state_bytes" if facts.is_from_arguments else "limits.state_bytes"
        advice = f"raise {setting} on {facts.node}, or {advice}"
    return AlertProblem(
        text, cause, advice=advice, commands=(usage.list_command,), is_local=usage.is_local
    )
