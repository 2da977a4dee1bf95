"""A node that is busy: threads that write without a break, and how long its engine's turns are.

What is measured must not be disturbed by measuring: the times are in arrays, which Python's
collector does not look through, and are sorted only when nobody writes any more.
"""

from __future__ import annotations

import time
from array import array
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final

from benchmarks.filled import job_name
from benchmarks.report import percentile
from heroctl_core.control_plane import ControlPlane

VALUE: Final = {"v": "y" * 250}
_SETTLE_S: Final = 1.0


def while_writing(
    plane: ControlPlane, jobs: int, work: Callable[[], object], *, threads: int
) -> tuple[dict[str, float], array[float]]:
    """Runs `work` while so many threads write jobs all over the state. The figures of the writes
    that began meanwhile, and the seconds of each of the engine's turns."""
    is_over = False

    def write(number: int) -> tuple[array[float], array[float]]:
        begun, took, row = array("d"), array("d"), number
        while not is_over:
            row = (row + 7919 * threads) % jobs
            started = time.perf_counter()
            plane.jobs.put(job_name(row), VALUE)
            took.append(time.perf_counter() - started)
            begun.append(started)
        return begun, took

    with ThreadPoolExecutor(threads) as pool:
        writers = [pool.submit(write, number) for number in range(threads)]
        try:
            time.sleep(_SETTLE_S)
            with turns(plane) as taken:
                started = time.perf_counter()
                work()
                ended = time.perf_counter()
        finally:
            is_over = True
    writes = [zip(*writer.result(), strict=True) for writer in writers]
    took = [took for each in writes for begun, took in each if started <= begun <= ended]
    return {
        "p50_ms": percentile(took, 0.5) * 1000,
        "p99_ms": percentile(took, 0.99) * 1000,
        "max_ms": max(took) * 1000,
        "per_s": len(took) / (ended - started),
        "s": ended - started,
        "turn_p99_ms": percentile(taken, 0.99) * 1000,
        "turn_max_ms": max(taken) * 1000,
    }, taken


@contextmanager
def turns(plane: ControlPlane) -> Iterator[array[float]]:
    """The seconds of each turn of the engine's loop in the `with` block: what its thread does
    between two looks at the network, without its waits for the disk."""
    node = plane._runtime.node
    assert node is not None
    disk, waited_s, taken, is_over = node.log._disk, 0.0, array("d"), False
    whole_turn = node.run_iteration

    def turn() -> float:
        nonlocal waited_s
        waited_s, started = 0.0, time.perf_counter()
        due_s = whole_turn()
        if not is_over:  # or some of its waits were not seen
            taken.append(time.perf_counter() - started - waited_s)
        return due_s

    def timed(function: Callable[..., Any]) -> Callable[..., Any]:
        def run(*arguments: Any) -> Any:
            nonlocal waited_s
            started = time.perf_counter()
            result = function(*arguments)
            waited_s += time.perf_counter() - started
            return result

        return run

    waits = ("write", "sync_data", "create", "sync", "rename", "sync_folder")
    for name in waits:
        setattr(disk, name, timed(getattr(disk, name)))
    node.run_iteration = turn  # type: ignore[method-assign]
    try:
        yield taken
    finally:
        is_over = True
        del node.run_iteration
        for name in waits:
            delattr(disk, name)
