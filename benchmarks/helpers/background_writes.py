"""Keep a node busy with writer threads, and time its event-loop iterations.

To avoid disturbing the measurement, times are stored in arrays, which the garbage collector does
not scan, and are sorted only after the writers stop.
"""

from __future__ import annotations

import time
from array import array
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final

from benchmarks.helpers.preloaded_state import job_name
from benchmarks.helpers.report import percentile
from benchmarks.helpers.scale import scale
from heroctl_core import ControlPlane
from tests.harness.polling import wait

VALUE: Final = {"v": "y" * 250}
_SETTLE_S: Final = scale(1.0, small=0.1)
_ITERATIONS_MIN: Final = 50  # Very short work could otherwise end before any write starts.


def measure_while_writing(
    plane: ControlPlane, jobs: int, work: Callable[[], object], *, threads: int
) -> tuple[dict[str, float], array[float]]:
    """Run `work` while `threads` threads update jobs across the state.

    Return the figures of the writes that started meanwhile, and the seconds of each event-loop
    iteration.
    """
    is_over = False

    def write(number: int) -> tuple[array[float], array[float]]:
        begun = array("d")
        took = array("d")
        row = number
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
            with time_iterations(plane) as taken:
                started = time.perf_counter()
                work()
                wait(lambda: len(taken) >= _ITERATIONS_MIN)
                ended = time.perf_counter()
        finally:
            is_over = True
    writes = [zip(*writer.result(), strict=True) for writer in writers]
    took = [took for item in writes for begun, took in item if started <= begun <= ended]
    return {
        "p50_ms": percentile(took, 0.5) * 1000,
        "p99_ms": percentile(took, 0.99) * 1000,
        "max_ms": max(took) * 1000,
        "per_s": len(took) / (ended - started),
        "s": ended - started,
        "iteration_p99_ms": percentile(taken, 0.99) * 1000,
        "iteration_max_ms": max(taken) * 1000,
    }, taken


@contextmanager
def time_iterations(plane: ControlPlane) -> Iterator[array[float]]:
    """Record the seconds of each event-loop iteration in the block, excluding disk waits."""
    node = plane._runtime.node
    assert node is not None
    disk, waited_s, taken, is_over = node.log._disk, 0.0, array("d"), False
    run_iteration = node.run_iteration

    def time_iteration() -> float:
        nonlocal waited_s
        waited_s, started = 0.0, time.perf_counter()
        due_s = run_iteration()
        if not is_over:  # Otherwise, some of its waits were not timed.
            taken.append(time.perf_counter() - started - waited_s)
        return due_s

    def time_calls(function: Callable[..., Any]) -> Callable[..., Any]:
        def run(*arguments: Any) -> Any:
            nonlocal waited_s
            started = time.perf_counter()
            result = function(*arguments)
            waited_s += time.perf_counter() - started
            return result

        return run

    waits = ("write", "sync_data", "create", "sync", "rename", "sync_directory")
    for name in waits:
        setattr(disk, name, time_calls(getattr(disk, name)))
    node.run_iteration = time_iteration  # type: ignore[method-assign]
    try:
        yield taken
    finally:
        is_over = True
        del node.run_iteration
        for name in waits:
            delattr(disk, name)
