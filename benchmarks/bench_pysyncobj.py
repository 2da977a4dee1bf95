"""How three embedded nodes compare with three nodes of stock pysyncobj.

Both write 256-byte values in the leader's process, over plain TCP on loopback. pysyncobj keeps a
journal file but never calls fsync, so it can lose acknowledged writes in a power failure. It runs
with its defaults, and tuned for latency with a tick of 1 ms and no batching.
"""

from __future__ import annotations

import multiprocessing
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.cluster import TIMEOUT_S, free_addresses, run_on_leader
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import (
    VALUE,
    WINDOW,
    Put,
    blocking,
    make_value,
    pipelined,
    prefixed,
)
from heroctl_core import ControlPlane

PIPELINED: Final = scale(20_000, small=200)
SETTINGS: Final[dict[str, dict[str, Any]]] = {
    "default": {},
    "tuned": {"autoTickPeriod": 0.001, "appendEntriesUseBatch": False},
}
WRITES_EACH: Final = scale(
    {"heroctl": 300, "default": 30, "tuned": 300}, small={"heroctl": 3, "default": 3, "tuned": 3}
)
_NAMES: Final = {"heroctl": "HeroCtl", "default": "pysyncobj", "tuned": "pysyncobj, tuned"}

LINES: Final = tuple(
    Line(f"{side}_{key}", f"{name}: {text}", unit)
    for key, text, unit in (
        ("clients1_p50_ms", "1 writer, p50", "ms"),
        ("clients16_per_s", "16 writers", "writes/s"),
        ("pipelined_per_s", f"pipelined, {WINDOW} in flight", "writes/s"),
    )
    for side, name in _NAMES.items()
)


def main(as_json: bool) -> int:
    """Print the figures of one run of each system."""
    figures = prefixed("heroctl", run_on_leader(_measure_heroctl))
    for side in SETTINGS:
        figures |= prefixed(side, _measure_pysyncobj(side))
    notes = ["pysyncobj does not fsync; HeroCtl does, on a quorum, before it acknowledges a write"]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_writers(put: Put, count: int) -> dict[str, float]:
    return blocking(lambda: put, 1, count) | blocking(lambda: put, 16, count)


def _measure_heroctl(plane: ControlPlane) -> dict[str, float]:
    figures = _measure_writers(
        lambda name: plane.jobs.put(name, make_value()), WRITES_EACH["heroctl"]
    )
    return figures | {"pipelined_per_s": pipelined(plane, PIPELINED)}


def _measure_pysyncobj(side: str) -> dict[str, float]:
    context = multiprocessing.get_context("spawn")
    results = context.Queue()
    addresses = free_addresses(3)
    with tempfile.TemporaryDirectory(prefix="pysyncobj-bench-") as directory:
        nodes = [
            context.Process(target=_run_node, args=(side, own, addresses, Path(directory), results))
            for own in addresses
        ]
        for node in nodes:
            node.start()
        try:
            result = results.get(timeout=TIMEOUT_S)
        finally:
            for node in nodes:
                node.kill()
                node.join()
    if isinstance(result, str):
        raise RuntimeError(f"pysyncobj failed: {result}")
    return dict(result)


def _run_node(side: str, own: str, addresses: list[str], directory: Path, results: Any) -> None:
    """Run one node until it is killed. The leader reports its figures, or an error as text."""
    from pysyncobj import SyncObj, SyncObjConf, SyncObjException
    from pysyncobj.batteries import ReplDict

    journal = directory / f"{addresses.index(own)}.journal"
    settings = SyncObjConf(journalFile=str(journal), **SETTINGS[side])
    rows = ReplDict()
    node = SyncObj(own, [other for other in addresses if other != own], settings, consumers=[rows])
    while not (node.isReady() and node.getStatus()["leader"] == node.selfNode):
        time.sleep(0.1)
    time.sleep(1.0)  # Keep the other nodes' startup out of the measurement.
    try:
        figures = _measure_writers(lambda name: rows.set(name, VALUE, sync=True), WRITES_EACH[side])
        results.put(figures | {"pipelined_per_s": _measure_pipelined(rows.set)})
    except (SyncObjException, RuntimeError) as error:
        results.put(repr(error))
    threading.Event().wait()


def _measure_pipelined(write: Callable[..., object]) -> float:
    """Return the writes per second with WINDOW callbacks outstanding."""
    window = threading.Semaphore(WINDOW)
    errors = set()

    def record_result(_: object, error: int) -> None:
        errors.add(error)
        window.release()

    started = time.perf_counter()
    for number in range(PIPELINED):
        window.acquire()
        write(f"job-{number % 5000}", VALUE, callback=record_result)
    for _ in range(WINDOW):
        window.acquire()
    if errors != {0}:
        raise RuntimeError(f"writes failed with the codes {errors}")
    return PIPELINED / (time.perf_counter() - started)
