"""How throughput, p99 latency and command times scale with the workload.

The number of rows, the number of members and the value size vary;
benchmarks/helpers/cli_workloads.py measures the CLI. Each case uses a fresh cluster with fsync and
peer TLS, preloaded from a Raft snapshot. Writes update existing rows, because the limit is a
million. Throughput is measured with pipelined writes, and p99 with 16 blocking threads.
"""

from __future__ import annotations

import random
import statistics
from functools import partial
from typing import Final

from benchmarks.helpers import cli_workloads
from benchmarks.helpers.cluster import run_on_leader
from benchmarks.helpers.preloaded_state import job_name
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import VALUE, Put, blocking, pipelined
from heroctl_core import ControlPlane, limits

ROUNDS: Final = scale(3, small=1)
ROWS: Final = scale({"10k": 10_000, "100k": 100_000, "1m": limits.ROWS}, small={"1k": 1000})
MEMBERS: Final = scale((1, 3, 5), small=(1,))
# The 192 KiB row limit includes the name.
BYTES: Final = (100, 1024, 16 * limits.KIB, 190 * limits.KIB)
PIPELINED: Final = scale(20_000, small=200)
_BASE_ROWS: Final = scale(5000, small=500)
_IN_FLIGHT_BYTES: Final = 4 * limits.MIB
_ROUND_BYTES: Final = scale(32 * limits.MIB, small=limits.MIB)

LINES: Final = (
    *(Line(f"rows_{k}_per_s", f"{v:,} rows, pipelined", "commits/s") for k, v in ROWS.items()),
    *(Line(f"rows_{k}_p99_ms", f"{v:,} rows, 16 clients, p99", "ms") for k, v in ROWS.items()),
    *(Line(f"members_{n}_per_s", f"{n} members, pipelined", "commits/s") for n in MEMBERS),
    *(Line(f"members_{n}_p99_ms", f"{n} members, 16 clients, p99", "ms") for n in MEMBERS),
    *(Line(f"bytes_{n}_per_s", f"values of {n:,} bytes, pipelined", "commits/s") for n in BYTES),
    *(Line(f"bytes_{n}_mb_per_s", f"values of {n:,} bytes, pipelined", "MB/s") for n in BYTES),
    *cli_workloads.LINES,
)


def main(as_json: bool) -> int:
    """Print the figures; medians of ROUNDS rounds."""
    figures: dict[str, float] = {}
    for key, rows in ROWS.items():
        figures |= run_on_leader(partial(_measure_speed, prefix=f"rows_{key}"), rows=rows, tls=True)
    for members in MEMBERS:
        figures |= run_on_leader(
            partial(_measure_speed, prefix=f"members_{members}"),
            rows=_BASE_ROWS,
            size=members,
            tls=True,
        )
    figures |= run_on_leader(_measure_value_sizes, rows=_BASE_ROWS, tls=True)
    figures |= cli_workloads.measure_commands()
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure_speed(plane: ControlPlane, *, prefix: str) -> dict[str, float]:
    def connect() -> Put:
        return lambda name: plane.jobs.put(name, VALUE)

    blocking(connect, 16, 50, name=job_name)
    rates = [pipelined(plane, PIPELINED, value=VALUE, name=job_name) for _ in range(ROUNDS)]
    tails = [blocking(connect, 16, scale(300, small=5), name=job_name) for _ in range(ROUNDS)]
    return {
        f"{prefix}_per_s": statistics.median(rates),
        f"{prefix}_p99_ms": statistics.median(item["clients16_p99_ms"] for item in tails),
    }


def _measure_value_sizes(plane: ControlPlane) -> dict[str, float]:
    figures: dict[str, float] = {}
    for size in BYTES:
        value = {"v": random.Random(size).randbytes(size // 2).hex()}
        window = max(16, min(2000, _IN_FLIGHT_BYTES // size))
        count = max(scale(100, small=5), min(PIPELINED, _ROUND_BYTES // size))
        rate = statistics.median(
            pipelined(plane, count, value=value, window=window, name=job_name)
            for _ in range(ROUNDS)
        )
        figures |= {f"bytes_{size}_per_s": rate, f"bytes_{size}_mb_per_s": rate * size / 1e6}
    return figures
