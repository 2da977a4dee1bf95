"""How long it takes to list and read 7 days of 1,000 metric series, sampled each minute.

The catalog runs on an in-memory replicator, so the times exclude the round trip to the leader.
"""

from __future__ import annotations

import random
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Final

from benchmarks.report import Line, show
from heroctl_core import limits
from heroctl_core.base.codec import pack, unpack
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.state.metrics import block_start_ms, build_block_key, series_key
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator

ROUNDS: Final = 9
MINUTE_MS: Final = 60_000
NOW_MS: Final = 1_790_000_000_000 // MINUTE_MS * MINUTE_MS
HOUR_MS: Final = 60 * MINUTE_MS

LINES: Final = (
    Line("list_ms", "list 1 000 series", "ms", at_most=50),
    Line("read_ms", "all samples of one series", "ms", at_most=20),
    Line("read_hours_ms", "one series as hourly means", "ms", at_most=20),
    Line("bytes_per_sample", "size per sample of a slow gauge, with overhead", "bytes", at_most=2),
)


def main(as_json: bool) -> int:
    """Print the figures; medians of ROUNDS rounds."""
    clock, keyring = ManualClock(NOW_MS), Keyring.create()
    replicator = InMemoryReplicator(clock)
    metrics = Catalogue(replicator, lambda: keyring).metrics
    metrics.append_all([("cpu", {"node": "0"}, list(_generate_gauge()))])
    rows = [("metrics", key, row) for key, row in _replicate_series(replicator)]
    replicator.machine.load(rows, revision=limits.METRIC_SERIES, epoch=1, time_ms=NOW_MS)
    samples = limits.METRIC_SERIES * limits.METRIC_WINDOW_MS // MINUTE_MS
    figures = {
        "list_ms": _measure_median_ms(metrics.list),
        "read_ms": _measure_median_ms(lambda: metrics.get("cpu", labels={"node": "7"})),
        "read_hours_ms": _measure_median_ms(
            lambda: metrics.get("cpu", labels={"node": "7"}, step_ms=HOUR_MS)
        ),
        "bytes_per_sample": sum(len(key) + len(row) for _, key, row in rows) / samples,
    }
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _generate_gauge() -> Iterator[tuple[int, float]]:
    source, level = random.Random(7), 400
    for time_ms in range(NOW_MS - limits.METRIC_WINDOW_MS, NOW_MS, MINUTE_MS):
        level += source.randint(-9, 9)
        yield time_ms, level / 10


def _replicate_series(replicator: InMemoryReplicator) -> Iterator[tuple[str, bytes]]:
    """Yield copies of the stored series' rows, up to the maximum number of series."""
    made = [
        (block_start_ms(k), unpack(row)) for k, row in replicator.machine.view().items("metrics")
    ]
    for number in range(limits.METRIC_SERIES):
        labels = {"node": str(number)}
        for start_ms, fields in made:
            yield (
                build_block_key(series_key("cpu", labels), start_ms),
                pack({**fields, "labels": labels}),
            )


def _measure_median_ms(read: Callable[[], object]) -> float:
    def once() -> float:
        start = time.perf_counter()
        read()
        return (time.perf_counter() - start) * 1000

    return statistics.median(once() for _ in range(ROUNDS))
