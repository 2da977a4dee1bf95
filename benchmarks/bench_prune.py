"""How long it takes to plan retention for 10,000 objects, excluding the listing."""

from __future__ import annotations

import statistics
import time
from typing import Final

from benchmarks.report import Line, show
from heroctl_core.backup.names import build_archive_name
from heroctl_core.backup.retention import DAY_MS, plan_retention
from heroctl_core.config.model import Keep
from heroctl_core.config.retention_policy import RetentionPolicy

OBJECTS: Final = 10_000
ROUNDS: Final = 5
CLUSTER_ID: Final = "0" * 32
NOW_MS: Final = 1_800_000_000_000
LINES: Final = (Line("plan_s", "plan over 10 000 objects, median", "s", at_most=2),)


def main(as_json: bool) -> int:
    """Print the time for hourly archives and a policy with every kind of period."""
    names = [
        build_archive_name(
            "prod", CLUSTER_ID, 1, OBJECTS - age, NOW_MS - age * DAY_MS // 24, "ab" * 32
        )
        for age in range(OBJECTS)
    ]
    policy = RetentionPolicy(30, 3, Keep(daily=60, weekly=8, monthly=12, yearly=3))

    def plan() -> float:
        started = time.perf_counter()
        plan_retention(
            names, policy, NOW_MS, cluster_id=CLUSTER_ID, verified=set(names[:400]), last_run=None
        )
        return time.perf_counter() - started

    figures = {"plan_s": statistics.median(plan() for _ in range(ROUNDS))}
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)
