"""The handoff of one lock among many waiters, and locks through etcd's gateway."""

from __future__ import annotations

import base64
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.scale import scale

WAITERS: Final = scale(200, small=5)
ARRIVAL_INTERVAL_S: Final = 0.01  # A burst would measure the refusals and retries of overload.
# Time for all waiters to join the queue before the first release.
QUEUE_UP_S: Final = scale(3.0, small=0.2)
Acquire = Callable[[str], AbstractContextManager[object]]


def measure_handoff(
    contenders: Sequence[Acquire],
    measure_cpu: Callable[[], AbstractContextManager[dict[str, float]]],
) -> dict[str, float]:
    """Return the mean milliseconds from one holder to the next as "value", and the CPU figures."""
    first, *others = contenders

    def time_acquisition(acquire: Acquire) -> float:
        with acquire("shared"):
            return time.monotonic()

    with ExitStack() as measuring, ThreadPoolExecutor(WAITERS) as pool:
        with first("shared"):
            waiters = []
            for acquire in others:
                waiters.append(pool.submit(time_acquisition, acquire))
                time.sleep(ARRIVAL_INTERVAL_S)
            time.sleep(QUEUE_UP_S)
            cpu = measuring.enter_context(measure_cpu())
            released_s = time.monotonic()
        taken_s = max(waiter.result() for waiter in waiters) - released_s
    return {"value": 1000 * taken_s / WAITERS, **cpu}


def connect_gateway(address: str) -> Acquire:
    """Open a connection with its own lease."""
    connection = etcd.Connection(address, timeout_s=120)
    lease = connection.grant_lease()

    @contextmanager
    def acquire(name: str) -> Iterator[None]:
        key = base64.b64encode(name.encode()).decode()
        held = connection.post("/v3/lock/lock", {"name": key, "lease": lease})["key"]
        yield
        connection.post("/v3/lock/unlock", {"key": held})

    return acquire
