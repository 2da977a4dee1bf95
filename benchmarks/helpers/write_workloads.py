"""Write workloads: blocking writers in threads, and pipelined writes with futures."""

from __future__ import annotations

import itertools
import statistics
import time
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from benchmarks.helpers.report import percentile
from heroctl_core import ControlPlane

VALUE: Final = {"v": "x" * 250}
WINDOW: Final = 2000
Put = Callable[[str], object]
_VALUE_NUMBERS: Final = itertools.count()


def make_value() -> dict[str, str]:
    """Return a new value as large as VALUE.

    HeroCtl adds no version when a write repeats a row's value, which would flatter it in a
    comparison. etcd and pysyncobj do the same work for a repeated value as for a new one.
    """
    return {"v": str(next(_VALUE_NUMBERS)).rjust(len(VALUE["v"]), "x")}


def blocking(
    connect: Callable[[], Put],
    clients: int,
    count: int,
    *,
    name: Callable[[int], str] = "job-{}".format,
) -> dict[str, float]:
    """Measure the throughput and latency of `clients` threads.

    Each thread has its own connection and makes `count` sequential writes to its own 20 names.
    """

    def work(number: int) -> list[float]:
        put = connect()
        latencies = []
        for i in range(count):
            started = time.perf_counter()
            put(name(20 * number + i % 20))
            latencies.append(time.perf_counter() - started)
        return latencies

    with ThreadPoolExecutor(clients) as pool:
        started = time.perf_counter()
        latencies = [d for mine in pool.map(work, range(clients)) for d in mine]
        taken = time.perf_counter() - started
    return {
        f"clients{clients}_per_s": clients * count / taken,
        f"clients{clients}_p50_ms": percentile(latencies, 0.5) * 1000,
        f"clients{clients}_p99_ms": percentile(latencies, 0.99) * 1000,
    }


def pipelined(
    plane: ControlPlane,
    count: int,
    *,
    value: Mapping[str, Any] | None = None,
    window: int = WINDOW,
    name: Callable[[int], str] = "job-{}".format,
) -> float:
    """Return commits per second with `window` futures in flight, over 5,000 names.

    Without `value`, each write has a new one.
    """
    waiting: deque[Future[Any]] = deque()
    started = time.perf_counter()
    for i in range(count):
        if len(waiting) >= window:
            waiting.popleft().result()
        waiting.append(plane.submit(plane.jobs.put_command(name(i % 5000), value or make_value())))
    while waiting:
        waiting.popleft().result()
    return count / (time.perf_counter() - started)


def medians(rounds: list[dict[str, float]]) -> dict[str, float]:
    """Return the median of each figure."""
    return {key: statistics.median(r[key] for r in rounds) for key in rounds[0]}


def prefixed(prefix: str, figures: Mapping[str, float]) -> dict[str, float]:
    """Return `figures` with `prefix` added to each name."""
    return {f"{prefix}_{key}": value for key, value in figures.items()}
