"""The bounds on everything that could grow. docs/internals/testing.md lists them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from statistics import median, quantiles
from typing import Final

from .calendar import BASELINE_DAY

GROWTH_MAX: Final = 0.1
MEMORY_DAYS: Final = 5  # Memory varies by about 1% with the work that a node has just done.
# Counts vary from day to day, so their 90th percentiles over one cycle of events are compared.
TREND_DAYS: Final = 90
TREND_SLACK: Final = 2


class Gauge(Enum):
    """A quantity that is measured every day. For nodes, the largest value counts."""

    NODE_MEMORY = "node memory (MB)", 132  # Python 3.14 needs 12 MB more than 3.11.
    NODE_THREADS = "node threads", 120
    NODE_DESCRIPTORS = "node descriptors", 80
    NODE_REPORTS = "node report files", 300  # A node keeps 100 reports in three formats.
    NODE_FILES = "other node files", 40
    AGENT_MEMORY = "agent memory (MB)", 60
    AGENT_THREADS = "agent threads", 40
    AGENT_DESCRIPTORS = "agent descriptors", 40
    AGENT_FILES = "agent files", 40
    CLIENT_MEMORY = "client memory (MB)", 60
    CLIENT_THREADS = "client threads", 40
    CLIENT_DESCRIPTORS = "client descriptors", 40
    LOCAL_SNAPSHOTS = "snapshot files on all nodes", 180
    OBJECTS = "objects in the bucket", 150
    REQUESTS = "bucket requests per day", 600

    def __init__(self, label: str, limit: int) -> None:
        self.label = label
        self.limit = limit


Sample = Mapping[Gauge, float]
# Node memory has a stricter rule, and monthly reports take years to reach their bound.
_WITHOUT_TREND: Final = (Gauge.NODE_MEMORY, Gauge.NODE_REPORTS)


def check_limits(samples: Sequence[Sample]) -> list[str]:
    """Check that no gauge has exceeded its limit. `samples` has one entry for each day."""
    problems = []
    for gauge in Gauge:
        peak, day = max((sample[gauge], day) for day, sample in enumerate(samples, 1))
        if peak > gauge.limit:
            problems.append(f"{gauge.label}: {peak:g} on day {day} exceeds {gauge.limit}")
    return problems


def check_memory_growth(samples: Sequence[Sample]) -> list[str]:
    """Compare the nodes' median memory of the last days with that around BASELINE_DAY."""
    if len(samples) < BASELINE_DAY + MEMORY_DAYS:
        return []
    sizes_mb = [sample[Gauge.NODE_MEMORY] for sample in samples]
    early = median(sizes_mb[: BASELINE_DAY + MEMORY_DAYS // 2][-MEMORY_DAYS:])
    late = median(sizes_mb[-MEMORY_DAYS:])
    if late <= early * (1 + GROWTH_MAX):
        return []
    return [f"node memory grew from {early:g} MB on day {BASELINE_DAY} to {late:g} MB"]


def check_trends(samples: Sequence[Sample]) -> list[str]:
    """Find quantities that grow too slowly to reach their limit within the run."""
    aged = samples[BASELINE_DAY:]
    if len(aged) < 2 * TREND_DAYS:
        return []
    problems = []
    for gauge in Gauge:
        early = _find_90th_percentile(aged[:TREND_DAYS], gauge)
        late = _find_90th_percentile(aged[-TREND_DAYS:], gauge)
        if gauge not in _WITHOUT_TREND and late > early * (1 + GROWTH_MAX) + TREND_SLACK:
            problems.append(f"{gauge.label}: the 90th percentile grew from {early:g} to {late:g}")
    return problems


def _find_90th_percentile(samples: Sequence[Sample], gauge: Gauge) -> float:
    return quantiles((sample[gauge] for sample in samples), n=10)[-1]
