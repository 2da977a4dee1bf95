"""Print seven days of metric history as documents for `heroctl metrics put -f -`.

There are twelve series for the example catalog, with one sample per minute. The same end time gives
identical output, because the daily cycle and the noise depend only on the minute. Each document is
one line of JSON with one day of one series.
"""

from __future__ import annotations

import argparse
import json
import math
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256

MINUTES_A_DAY = 24 * 60
DAYS = 7


@dataclass(frozen=True, slots=True)
class Series:
    """A synthetic series with a mean, a daily amplitude (`swing`) and a noise level."""

    name: str
    labels: dict[str, str]
    mean: float
    swing: float
    noise: float

    def compute_sample(self, minute: int) -> float:
        """Return the non-negative sample for a minute since 1970, rounded to two decimals."""
        hours = (minute % MINUTES_A_DAY) / 60
        wave = math.sin((hours - 8) / 24 * 2 * math.pi)
        digest = sha256(f"{self.name} {self.labels} {minute}".encode()).digest()
        jitter = int.from_bytes(digest[:4]) / 2**31 - 1
        return round(max(0.0, self.mean + self.swing * wave + self.noise * jitter), 2)


SERIES = (
    Series("node_cpu_percent", {"node": "node-1"}, 41, 22, 9),
    Series("node_cpu_percent", {"node": "node-2"}, 38, 20, 9),
    Series("node_cpu_percent", {"node": "node-3"}, 35, 19, 8),
    Series("node_cpu_percent", {"node": "node-4"}, 52, -30, 14),
    Series("node_memory_percent", {"node": "node-1"}, 63, 6, 2),
    Series("node_memory_percent", {"node": "node-2"}, 61, 6, 2),
    Series("node_memory_percent", {"node": "node-3"}, 66, 5, 2),
    Series("node_memory_percent", {"node": "node-4"}, 48, -12, 4),
    Series("http_requests_per_s", {"job": "shop-web"}, 180, 150, 40),
    Series("http_p99_ms", {"job": "shop-api"}, 85, 30, 25),
    Series("orders_per_min", {"job": "ship-orders"}, 7, 6, 3),
    Series("payments_failed_percent", {"job": "pay-api"}, 0.8, 0.3, 0.7),
)


def generate_documents(end: datetime, days: int = DAYS) -> Iterator[dict[str, object]]:
    """Yield the documents of all series, oldest day first, up to a minute before `end`."""
    first = end - timedelta(days=days)
    for day in range(days):
        start = first + timedelta(days=day)
        minute = int(start.timestamp()) // 60
        for series in SERIES:
            yield {
                "kind": "metrics",
                "series": series.name,
                "labels": series.labels,
                "start": start.strftime("%Y-%m-%dT%H:%M:%SZ"),
                "step_s": 60,
                "values": [series.compute_sample(minute + i) for i in range(MINUTES_A_DAY)],
            }


def _parse_end_time(text: str) -> datetime:
    moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        raise argparse.ArgumentTypeError("include the time zone, as in 2026-04-26T03:00:00Z")
    return moment.astimezone(UTC).replace(second=0, microsecond=0)


def main() -> int:
    """Print the documents to stdout as a YAML stream, and return the exit code."""
    parser = argparse.ArgumentParser(description="Print seven days of metric history.")
    parser.add_argument(
        "--end",
        type=_parse_end_time,
        metavar="TIME",
        help="the end of the seven days (default: now)",
    )
    end = parser.parse_args().end or _parse_end_time(datetime.now(UTC).isoformat())
    for document in generate_documents(end):
        sys.stdout.write(f"---\n{json.dumps(document, separators=(', ', ': '))}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
