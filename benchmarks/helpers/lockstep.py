"""Count the work of one request exactly.

Usage: `python -m benchmarks.helpers.lockstep [--json | --functions]`

Three real nodes and a Client run in this process. Their threads run singly in a fixed order, and
only this module moves their clock, so the counts do not depend on the machine's speed or load.
tests/e2e/budgets/test_call_budgets.py has the budgets.

Calls inside compiled modules are invisible. A system call is a call of a built-in function of `os`,
a socket or a poller.
"""

from __future__ import annotations

import argparse
import json
import logging
import math
import select
import selectors
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from time import monotonic, time_ns
from types import FrameType
from typing import Any, Final
from unittest.mock import patch

from benchmarks.helpers.cluster import build_configs, wait_until_ready
from benchmarks.helpers.write_workloads import make_value
from heroctl_core import Client, ControlPlane
from heroctl_core.base import codec
from heroctl_core.base.clock import SystemClock
from heroctl_core.base.interpreter import dedicate_process
from heroctl_core.client.blocking import backend
from heroctl_core.config.model import Backup
from heroctl_core.raft import runtime
from heroctl_core.raft.network.transport import Transport
from heroctl_core.server.http import dispatcher
from heroctl_core.server.http.admission import FairQueue
from tests.harness.polling import wait

_WARM_UP_REQUESTS: Final = 14  # These fill the row's history of versions.
_BURSTS: Final = 5
_BURST_REQUESTS: Final = 9
_ROUND_S: Final = 0.00005  # No timer of the group commit expires between two requests.
_READING_S: Final = 1e-8  # Each reading moves the clock, because no real duration is zero.
_IDLE_STEP_S: Final = 0.02
_FREE_WAIT_S: Final = 0.02  # A free thread notices this soon that it must pause.
_ITERATION_TIMEOUT_S: Final = 60.0
# These stay in the process, except for `settimeout`, whose use depends on the real time.
_UNCOUNTED: Final = frozenset({"fileno", "fspath", "gettimeout", "settimeout"})


class ManualClock:
    """A clock that follows the real time, except between `stop` and `resume`."""

    def __init__(self) -> None:
        self._stopped_s: float | None = None
        self._offset_s = 0.0
        self._epoch_ns = time_ns() - int(monotonic() * 1e9)
        self._readings = 0

    def monotonic(self) -> float:
        """Replace `time.monotonic`."""
        self._readings += 1
        return (self._stopped_s or monotonic()) + self._offset_s + self._readings * _READING_S

    def time_ns(self) -> int:
        """Replace `time.time_ns`."""
        return self._epoch_ns + int(self.monotonic() * 1e9)

    def stop(self) -> None:
        """Stop following the real time."""
        self._stopped_s = monotonic()

    def advance(self, seconds: float) -> None:
        """Move the clock forward."""
        self._offset_s += seconds

    def resume(self) -> None:
        """Follow the real time again."""
        self._stopped_s = None


@dataclass(slots=True)
class Work:
    """What all threads did for one request. The iterations are those of the Raft engines."""

    functions: Counter[str] = field(default_factory=Counter)
    iterations: int = 0
    frames: int = 0
    system_calls: int = 0

    def to_json(self) -> dict[str, int]:
        """Return the totals."""
        return {
            "calls": self.functions.total(),
            "iterations": self.iterations,
            "frames": self.frames,
            "system_calls": self.system_calls,
        }


@dataclass(slots=True)
class EventLoop:
    """A thread that has work once `poller` is readable, or at `due_s`."""

    poller: Any
    due_s: float = 0.0
    permits: SimpleQueue[None] = field(default_factory=SimpleQueue)


class Lockstep:
    """Lets one event loop run at a time, and counts what it does."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.work = Work()
        self.servers: list[EventLoop] = []
        self.engines: dict[str, EventLoop] = {}  # By Raft address.
        self._order: list[EventLoop] = []  # It is empty while the threads run freely.
        self._paused: SimpleQueue[None] = SimpleQueue()

    @contextmanager
    def control_loops(self) -> Iterator[None]:
        """Stop the clock and all event loops. In the block, they run only one at a time."""
        self.clock.stop()
        loops = self._order = [*self.servers, *self.engines.values()]
        try:
            for _ in loops:
                self._paused.get(timeout=_ITERATION_TIMEOUT_S)
            yield
        finally:
            self._order = []
            self.clock.resume()
            for loop in loops:
                loop.permits.put(None)

    def order_engines(self, leader: str, first: str, second: str) -> None:
        """Make the leader read each follower's response separately, which costs the most."""
        addresses = leader, first, leader, second, leader
        self._order = [*self.servers, *(self.engines[address] for address in addresses)]

    def wait_for_permit(self, loop: EventLoop, timeout_s: float) -> float:
        """Block the thread of `loop` until it may poll, and return the timeout for that poll."""
        if not self._order:
            sys.setprofile(None)
            return min(timeout_s, _FREE_WAIT_S)
        loop.due_s = self.clock.monotonic() + timeout_s
        self._paused.put(None)
        loop.permits.get()
        sys.setprofile(self._record_call)
        return 0.0

    def run_until_readable(self, connection: socket.socket) -> None:
        """Run the event loops until they have responded on `connection` and are idle."""
        while self._order:
            if self._run_round():
                self.clock.advance(_ROUND_S)
            elif _is_readable(connection, _FREE_WAIT_S):
                return
            else:  # The request is waiting for a timer.
                self.clock.advance(_IDLE_STEP_S)

    def run_idle(self, seconds: float) -> None:
        """Let `seconds` pass without a request."""
        for _ in range(round(seconds / _IDLE_STEP_S)):
            self.clock.advance(_IDLE_STEP_S)
            while self._run_round():
                self.clock.advance(_ROUND_S)

    def count(self, request: Callable[[], object]) -> Work:
        """Make one request, and return its work."""
        work = self.work = Work()
        sys.setprofile(self._record_call)
        try:
            request()
        finally:
            sys.setprofile(None)
            self.work = Work()
        return work

    def _run_round(self) -> bool:
        """Run one iteration of each event loop that has work, and return whether any had."""
        has_run = False
        for loop in self._order:
            if loop.due_s <= self.clock.monotonic() or _is_readable(loop.poller, 0.0):
                loop.permits.put(None)
                self._paused.get(timeout=_ITERATION_TIMEOUT_S)
                has_run = True
        return has_run

    def _record_call(self, frame: FrameType, event: str, function: Any) -> None:
        if frame.f_code.co_filename == __file__:
            return
        if event == "call":
            self.work.functions[frame.f_code.co_qualname] += 1
        elif event == "c_call" and _is_system_call(function):
            self.work.system_calls += 1


def _is_readable(file: Any, timeout_s: float) -> bool:
    return bool(select.select([file], [], [], timeout_s)[0])


def _is_system_call(function: Any) -> bool:
    has_descriptor = isinstance(function.__self__, socket.socket | select.epoll)
    is_of_os = function.__module__ == "posix"
    return (has_descriptor or is_of_os) and function.__name__ not in _UNCOUNTED


@contextmanager
def _install(lockstep: Lockstep) -> Iterator[None]:
    """Make the nodes and clients that are opened in the block wait through `lockstep`."""

    class LockstepTransport(Transport):
        def accept_connections(self) -> None:
            lockstep.engines[self.address] = EventLoop(self._poller)
            super().accept_connections()

        def poll(self, timeout_s: float, *, callers_first: bool = False) -> None:
            timeout_s = lockstep.wait_for_permit(lockstep.engines[self.address], timeout_s)
            lockstep.work.iterations += 1
            super().poll(timeout_s, callers_first=callers_first)

        def send(self, member_id: str, frame: list[object]) -> None:
            lockstep.work.frames += 1
            super().send(member_id, frame)

    class LockstepSelector(selectors.EpollSelector):
        def __init__(self) -> None:
            super().__init__()
            self._loop = EventLoop(self.fileno())
            lockstep.servers.append(self._loop)

        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            timeout_s = math.inf if timeout is None else timeout
            return super().select(lockstep.wait_for_permit(self._loop, timeout_s))

    class LockstepStream(backend.SocketStream):
        def drain(self, timeout_s: float) -> None:
            super().drain(timeout_s)
            lockstep.run_until_readable(self._socket)

    clock = lockstep.clock
    with (
        patch.object(runtime, "Transport", LockstepTransport),
        patch.object(selectors, "DefaultSelector", LockstepSelector),
        patch.object(backend, "SocketStream", LockstepStream),
        patch.object(dispatcher, "FairQueue", partial(FairQueue, clock=clock.monotonic)),
        patch.object(SystemClock, "monotonic_s", clock.monotonic),
        patch.multiple(time, monotonic=clock.monotonic, time_ns=clock.time_ns),
    ):
        yield


def _count_usual_work(lockstep: Lockstep, request: Callable[[], object]) -> Work:
    """Return the work that most requests take. The others start a burst or meet a periodic task.

    One burst would not do, because a node's own write changes how the next ones are batched.
    """
    for _ in range(_WARM_UP_REQUESTS):
        request()
    samples: list[Work] = []
    for _ in range(_BURSTS):
        lockstep.run_idle(0.16)  # The timers of the previous burst expire.
        samples += [lockstep.count(request) for _ in range(_BURST_REQUESTS)]
    return max(samples, key=samples.count)


def count_requests(
    size: int = 3, *, backup: Backup | None = None, recover: bool = False
) -> dict[str, Work]:
    """Start three nodes or one, and count a write, a write through a follower and a read."""
    lockstep = Lockstep()
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="heroctl-bench-"))
        stack.enter_context(_install(lockstep))
        configs = [
            replace(config, cluster=replace(config.cluster, recover=recover))
            for config in build_configs(Path(directory), size, backup=backup)
        ]
        planes = [
            stack.enter_context(
                ControlPlane.open(config, socket=True, bootstrap=size == 1, wait_s=0)
            )
            for config in configs
        ]
        for plane in planes:
            wait_until_ready(plane)
        if backup is not None:  # The first snapshot must not run during the counts.
            wait(planes[0].backups.pruned)
        with Client(f"unix:{configs[0].socket_path()}") as local:
            token = local.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
        stack.enter_context(lockstep.control_loops())
        lockstep.run_idle(3.0)  # The work that follows a start ends, including any election.
        planes.sort(key=lambda plane: plane.status().raft.role != "leader")
        if size > 1:
            lockstep.order_engines(*(plane.config.raft.listen for plane in planes))
        leader = stack.enter_context(Client(planes[0].config.api.listen, token=token)).jobs
        work = {"write": _count_usual_work(lockstep, lambda: leader.put("a", make_value()))}
        if size > 1:
            follower = stack.enter_context(Client(planes[1].config.api.listen, token=token)).jobs
            work["follower"] = _count_usual_work(lockstep, lambda: follower.put("a", make_value()))
        return work | {"read": _count_usual_work(lockstep, lambda: leader.get("a"))}


def main() -> None:
    """Print the counts of the build that Python imports."""
    parser = argparse.ArgumentParser(description="Count the work of one request exactly.")
    parser.add_argument("--json", action="store_true", help="print the totals as JSON")
    parser.add_argument("--functions", action="store_true", help="list each function's calls")
    options = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    dedicate_process()  # `heroctl server` does this too.
    build = "pure" if codec.__file__.endswith(".py") else "compiled"
    requests = count_requests()
    if options.json:
        print(json.dumps({"build": build} | {k: work.to_json() for k, work in requests.items()}))
        return
    for name, work in requests.items():
        totals = ", ".join(f"{n} {unit.replace('_', ' ')}" for unit, n in work.to_json().items())
        print(f"{name} ({build}): {totals}")
        if options.functions:
            for function, count in sorted(work.functions.items()):
                print(f"{count:6} {function}")


if __name__ == "__main__":
    main()
