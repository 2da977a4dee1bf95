# Made by scripts/generate from aio/hedging.py
"""Hedge a request: keep its overdue attempts open while further ones are made.

A slow node and a dead one look alike at first, so the first useful response ends the request.
Workers only dial and read. The caller alone starts attempts, so none starts after it has returned.
All attempts at a write carry one request id, which the cluster applies once, and `RetryState`
reports any failure after an overdue attempt as an unknown outcome.

Attempts that are no longer needed are reset, so that a frozen node drops their writes instead of
applying them after the id is forgotten. A proxy or a Unix socket does not pass the reset on.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from time import monotonic
from typing import Final, Generic, TypeVar

from ...base.deferred import dataclass
from ...errors import HeroctlError
from ..batches import AttemptFailure
from ..dialing import NodeAddress
from ..retry import ResponseOverdue, RetryState
from ..wire import ConnectFailed, ResponseLost
from .backend import Gate, Workers
from .connection import HttpConnection

T = TypeVar("T")

_WORKER_GRACE_S: Final = 1.0  # A worker ends each step in time, so this is only a safeguard.


class AttemptOverdue(Exception):
    """An attempt timed out with `error`. The handler must hedge it or discard its connection."""

    def __init__(self, connection: HttpConnection, error: ResponseOverdue) -> None:
        super().__init__(error)
        self.connection = connection
        self.error = error


@dataclass(frozen=True, slots=True)
class AttemptActions(Generic[T]):
    """The parts of an attempt that depend on the request. Each may raise an attempt's failure."""

    connect: Callable[[NodeAddress], HttpConnection]
    start: Callable[[HttpConnection], None]
    finish: Callable[[HttpConnection], T]  # It takes over a connection whose response was read.


class _Phase(Enum):
    DIALING = auto()
    READING = auto()
    OVERDUE = auto()


@dataclass(eq=False, slots=True)
class _Step:
    """One phase of an attempt, which a worker runs."""

    phase: _Phase
    node: NodeAddress
    connection: HttpConnection | None = None
    failure: AttemptFailure | None = None


class _RunningSteps:
    """Runs steps concurrently, and owns their connections until `wait` returns them."""

    def __init__(self, run_step: Callable[[_Step], None]) -> None:
        self._run_step = run_step
        self._workers = Workers()
        self._lock = threading.RLock()
        self._running: set[_Step] = set()
        self._ended: deque[_Step] = deque()
        self._wakeup = Gate()
        self._is_closed = False

    @property
    def is_empty(self) -> bool:
        with self._lock:
            return not (self._running or self._ended)

    def start(self, step: _Step) -> None:
        self._running.add(step)
        interrupt = partial(self._end, step, ResponseLost("the request was interrupted"))
        try:
            self._workers.start(partial(self._run, step), interrupt)
        except RuntimeError:  # No thread can be started, so only one attempt can be open.
            if step.phase is _Phase.OVERDUE:
                interrupt()
            else:
                self._run(step)

    def wait(self, until_s: float) -> _Step | None:
        """Return the next step that ends, or None if none does by `until_s`."""
        with self._lock:
            self._wakeup = Gate()
        if not self._ended:
            self._wakeup.wait(max(0.0, until_s - monotonic()))
        return self._ended.popleft() if self._ended else None

    def close(self) -> None:
        """End all steps without waiting. A worker closes the connection that it is using."""
        with self._lock:
            self._is_closed = True
            for step in self._running:
                if step.connection is not None:
                    step.connection.abort()
            for step in self._ended:
                if step.connection is not None:
                    step.connection.discard()
        self._workers.cancel()

    def _run(self, step: _Step) -> None:
        try:
            self._run_step(step)
        except (ConnectFailed, ResponseLost, HeroctlError) as failure:
            self._end(step, failure)
        else:
            self._end(step, None)

    def _end(self, step: _Step, failure: AttemptFailure | None) -> None:
        with self._lock:
            step.failure = failure
            self._running.discard(step)
            if not self._is_closed:
                self._ended.append(step)
                self._wakeup.open()
            elif step.connection is not None:
                step.connection.discard()


class HedgedRequest(Generic[T]):
    """The rest of a request after its first overdue attempt, for one thread."""

    def __init__(
        self,
        tries: RetryState,
        actions: AttemptActions[T],
        handle_failure: Callable[[NodeAddress, AttemptFailure], float],
    ) -> None:
        """Prepare the request. `handle_failure` has the contract of `RetryState.handle_failure`."""
        self._tries = tries
        self._actions = actions
        self._handle_failure = handle_failure
        self._steps = _RunningSteps(self._run_step)
        # When to make the next attempt or to raise the final error. None during an attempt.
        self._due_s: float | None = None
        self._final_error: HeroctlError | None = None
        self._has_other_attempts = tries.may_be_done

    def run(self, overdue: AttemptOverdue) -> T:
        """Return the first result of any attempt, or raise the request's final error."""
        first = _Step(_Phase.READING, overdue.connection.node, overdue.connection, overdue.error)
        try:
            result = self._advance(first)
            while result is None:
                result = self._advance(self._wait_for_step())
            return result
        finally:
            self._steps.close()

    def _wait_for_step(self) -> _Step:
        """Return the next step that ends, and start an attempt in the meantime if one is due."""
        while True:
            if self._final_error is not None and self._steps.is_empty:
                raise self._final_error
            due_s = self._due_s
            until_s = self._tries.until_s
            if step := self._steps.wait(due_s or until_s + _WORKER_GRACE_S):
                return step
            if self._final_error is not None:
                if self._tries.until_s == until_s:
                    raise self._final_error
                self._due_s = self._tries.until_s  # A late list is still arriving.
                continue
            self._tries.check_deadline(monotonic())
            if due_s is not None:
                self._due_s = None
                self._steps.start(_Step(_Phase.DIALING, self._tries.next_node(monotonic())))

    def _run_step(self, step: _Step) -> None:
        if step.connection is None:
            step.connection = self._actions.connect(step.node)
        elif step.phase is _Phase.READING:
            step.connection.read_response(self._tries)
        else:
            step.connection.read_late_response(self._tries)

    def _advance(self, step: _Step) -> T | None:
        """Act on a step that has ended, and return the result of the request if there is one."""
        try:
            return self._continue_attempt(step)
        except (ConnectFailed, ResponseLost, HeroctlError) as failure:
            if step.phase is not _Phase.OVERDUE:
                self._schedule_after(step.node, failure)
            elif self._tries.is_late_error_final(failure, is_alone=not self._has_other_attempts):
                self._tries.prefer(step.node)
                raise
        return None

    def _continue_attempt(self, step: _Step) -> T | None:
        connection = step.connection
        if step.failure is not None:
            if step.phase is _Phase.READING and isinstance(step.failure, ResponseOverdue):
                self._steps.start(_Step(_Phase.OVERDUE, step.node, connection))
            elif connection is not None:
                connection.discard()
            raise step.failure
        assert connection is not None
        if step.phase is _Phase.DIALING:
            self._send(connection)
            return None
        result = self._actions.finish(connection)
        self._tries.prefer(step.node)
        return result

    def _send(self, connection: HttpConnection) -> None:
        try:
            self._actions.start(connection)
        except BaseException:
            connection.discard()
            raise
        self._has_other_attempts = True
        self._steps.start(_Step(_Phase.READING, connection.node, connection))

    def _schedule_after(self, node: NodeAddress, failure: AttemptFailure) -> None:
        try:
            delay_s = self._handle_failure(node, failure)
        except HeroctlError as error:
            self._final_error = error
            delay_s = self._tries.late_response_wait_s(error, monotonic())
        self._due_s = monotonic() + delay_s
