"""Send the writes that are passed to `submit` in the background, one batch after another.

Writes with the same timeout share a queue, so a slow one delays the rest. At its timeout, a queued
write fails with NotApplied, and one in flight with OutcomeUnknown.
"""

from __future__ import annotations

import math
import threading
from asyncio import Future
from collections import deque
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Final

from ... import limits
from ...errors import CommandRejected, HeroctlError, NotApplied, OutcomeUnknown, Overloaded
from ...state.outcome import Applied, Outcome, Rejected
from ..batches import Batch
from ..documents import build_part_call, parse_call_result
from ..retry import RetryState
from ..wire import Answer, ClientRequest
from .backend import Gate, Workers, create_future, sleep, start_future
from .calls import ClientTransport
from .pool import MAX_CONNECTIONS

# These depend on the stored rows, so `ControlPlane.submit` reports them as outcomes.
_OUTCOME_REASONS: Final = ("conflict", "not_found", "request_expired")
_WORKER_GRACE_S: Final = 1.0  # A worker ends each write in time, so this is only a safeguard.
# No attempt starts in the last part of a write's timeout. It would probably time out, which leaves
# the outcome unknown and makes a healthy node look unreachable.
_MARGIN_SHARE: Final = 0.1
_MARGIN_MAX_S: Final = 1.0


class _WriteCanceled(Exception):
    """The future of a write was canceled before an attempt."""


class _SubmittedWrite:
    """A write whose result goes to `future`."""

    __slots__ = ("_margin_s", "call", "future", "tries")

    def __init__(self, call: ClientRequest, tries: RetryState, timeout_s: float) -> None:
        self.call = call
        self.tries = tries
        self._margin_s = min(timeout_s * _MARGIN_SHARE, _MARGIN_MAX_S)
        self.future: Future[Outcome] = create_future()

    def is_still_wanted(self) -> bool:
        """Return whether to make another attempt. Fail the write if its time has run out."""
        try:
            self.tries.check_deadline(monotonic() + self._margin_s)
        except HeroctlError as error:
            self.complete(error)
        return not self.future.done()

    def raise_if_canceled(self) -> None:
        if self.future.cancelled():
            raise _WriteCanceled

    def complete(self, result: Answer | HeroctlError) -> None:
        """Complete the future, unless it is already done or canceled."""
        if self.future.done():
            return
        if isinstance(result, Answer):
            self.future.set_result(Applied(result.body["revision"], parse_call_result(result.body)))
        elif isinstance(result, CommandRejected) and result.reason in _OUTCOME_REASONS:
            self.future.set_result(Rejected(result.reason, result.message, 0))
        else:
            self.future.set_exception(result)

    def abandon(self) -> None:
        """Fail the write if its worker has stopped without completing it."""
        if not self.future.done():
            message = "the write was interrupted"
            self.complete(OutcomeUnknown(message, request_id=self.call.request_id))


class _Lane:
    """The writes that have the same timeout, so that none waits for a more patient one."""

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.queued: deque[_SubmittedWrite] = deque()
        self.sending: list[_SubmittedWrite] = []
        self.submitted_count = self.finished_count = 0
        self.count_by_thread: dict[int, int] = {}  # `submitted_count` after a thread's last write.
        self.gates: dict[Gate, int] = {}  # Each opens when that many writes have finished.
        self.progress_s = -math.inf  # When a write last succeeded in an unbatched request.

    def renew_deadline(self, write: _SubmittedWrite) -> _SubmittedWrite:
        """Restart the timeout of a write that has waited behind single requests that succeeded.

        Those are so much slower than batches that a healthy cluster could not empty a long queue.
        """
        write.tries.until_s = max(write.tries.until_s, self.progress_s + self.timeout_s)
        return write

    def finish(self, count: int) -> None:
        """Record that the next `count` writes have finished, and wake the callers behind them."""
        self.finished_count += count
        for gate in [gate for gate, due in self.gates.items() if due <= self.finished_count]:
            del self.gates[gate]
            gate.open()


class WritePipeline:
    """The submitted writes of one process or event loop. Thread-safe.

    A batch has at most one write to each row, and is finished before the next one of its lane
    starts. Writes to one row therefore keep their order, also when they are retried.
    """

    def __init__(self, transport: ClientTransport) -> None:
        self._transport = transport
        self._workers = Workers()
        self._lock = threading.RLock()
        self._lanes: dict[float, _Lane] = {}  # A lane exists while its worker runs.

    @property
    def is_idle(self) -> bool:
        """Whether every submitted write has completed."""
        return not self._lanes

    def submit(
        self, part: object, request_id: bytes | str | None, timeout_s: float
    ) -> Future[Outcome]:
        """Queue a write and return its future, or raise Overloaded if the queue is full."""
        call = build_part_call(part, request_id)
        write = _SubmittedWrite(
            call, self._transport.create_retry_state(call, timeout_s), timeout_s
        )
        with self._lock:
            if (lane := self._lanes.get(timeout_s)) is None:
                lane = _Lane(timeout_s)
                # The worker begins by waiting for the lock.
                self._workers.start(partial(self._run_lane, lane), partial(self._abort_lane, lane))
                self._lanes[timeout_s] = lane
            if len(lane.queued) >= limits.PROPOSAL_QUEUE:
                raise Overloaded(f"too many pending writes (the limit is {limits.PROPOSAL_QUEUE})")
            lane.queued.append(write)
            lane.submitted_count += 1
            # A future's callback runs on a worker, which cannot wait for its own lane.
            if threading.current_thread().name != "heroctl-client":
                lane.count_by_thread[threading.get_ident()] = lane.submitted_count
        return write.future

    async def drain(self) -> None:
        """Wait until the queued writes have completed or timed out."""
        is_advancing = True
        while is_advancing:
            is_advancing = False
            for lane, drained in self._add_gates(lambda lane: lane.submitted_count):
                if not await drained.wait(lane.timeout_s + _WORKER_GRACE_S):
                    is_advancing |= monotonic() < lane.progress_s + lane.timeout_s

    async def wait_for_own_writes(self, timeout_s: float) -> float:
        """Wait for the writes that this thread has submitted, and return the time that is left.

        Raises:
            NotApplied: They did not complete within `timeout_s`.
        """
        thread = threading.get_ident()
        until_s = monotonic() + timeout_s
        for _, finished in self._add_gates(lambda lane: lane.count_by_thread.get(thread, 0)):
            await finished.wait(max(0.0, until_s - monotonic()))
        if (left_s := until_s - monotonic()) <= min(timeout_s * _MARGIN_SHARE, _MARGIN_MAX_S):
            message = "the request timed out behind writes that were submitted before it"
            raise NotApplied(message, hint="wait for their futures first")
        return left_s

    def _add_gates(self, get_count: Callable[[_Lane], int]) -> list[tuple[_Lane, Gate]]:
        """Return a gate for each lane, which opens when its first `get_count` writes are done."""
        with self._lock:
            waits = [(lane, Gate()) for lane in self._lanes.values()]
            for lane, gate in waits:
                lane.gates[gate] = get_count(lane)
                lane.finish(0)
        return waits

    async def _run_lane(self, lane: _Lane) -> None:
        while self._take_batch(lane):
            await self._send_writes(lane, [w for w in lane.sending if start_future(w.future)])

    def _take_batch(self, lane: _Lane) -> bool:
        """Move the next writes to `lane.sending`. If there are none, remove the lane."""
        with self._lock:
            lane.finish(len(lane.sending))
            queue = lane.queued
            if not queue:
                self._remove_lane(lane)
                return False
            # Later writes have later deadlines. With a small, fixed tolerance, the queue would grow
            # without end whenever a request takes longer than that.
            first = lane.renew_deadline(queue.popleft())
            batch = Batch(first, first.tries.remaining_s(monotonic()) / 2, limits.BATCH_WRITES)
            rows = {first.call.target}
            while queue and queue[0].call.target not in rows:
                if not batch.try_add(lane.renew_deadline(queue[0])):
                    break
                rows.add(queue.popleft().call.target)
            lane.sending = batch.writes
            return True

    def _remove_lane(self, lane: _Lane) -> None:
        with self._lock:
            if self._lanes.get(lane.timeout_s) is lane:
                del self._lanes[lane.timeout_s]
            lane.finish(lane.submitted_count - lane.finished_count)

    def _abort_lane(self, lane: _Lane) -> None:
        self._remove_lane(lane)
        for write in lane.sending:
            write.abandon()
        for write in lane.queued:
            write.future.cancel()

    async def _send_writes(self, lane: _Lane, writes: list[_SubmittedWrite]) -> None:
        """Complete the writes: together for as long as that works, and otherwise one by one."""
        singles = [write for write in writes if not write.call.is_batchable]
        pending = [write for write in writes if write.call.is_batchable]
        while pending := [write for write in pending if write.is_still_wanted()]:
            pending = await self._attempt_together(pending, singles.append)
        queue = deque(singles)
        gates = [Gate() for _ in singles[1:MAX_CONNECTIONS]]
        for done in gates:
            try:
                self._workers.start(partial(self._send_each, lane, queue, done), done.open)
            except RuntimeError:  # No thread can be started.
                done.open()
        await self._send_each(lane, queue, Gate())
        for done in gates:
            await done.wait(lane.timeout_s + _WORKER_GRACE_S)
        for write in singles:
            write.abandon()

    async def _attempt_together(
        self, writes: list[_SubmittedWrite], add_single: Callable[[_SubmittedWrite], None]
    ) -> list[_SubmittedWrite]:
        """Send one batch, wait until a retry is due, and return the writes that need one."""
        now_s = monotonic()
        pause_s = 0.0
        nodes = [write.tries.next_node(now_s) for write in writes]
        node = nodes[0]
        sent = [write for write, target in zip(writes, nodes, strict=True) if target is node]
        left = [write for write, target in zip(writes, nodes, strict=True) if target is not node]
        results = await self._transport.attempt_batch(sent, node)
        for write, result in zip(sent, results, strict=True):
            if result is None:
                add_single(write)
            elif isinstance(result, Answer):
                write.complete(result)
            else:
                try:
                    pause_s = max(pause_s, write.tries.handle_failure(node, result, monotonic()))
                    left.append(write)
                except HeroctlError as error:
                    write.complete(error)
        if pause_s:
            await sleep(pause_s)
        return left

    async def _send_each(self, lane: _Lane, queue: deque[_SubmittedWrite], done: Gate) -> None:
        """Send writes from a queue that other workers share, each in a separate request."""
        while True:
            try:
                write = lane.renew_deadline(queue.popleft())
            except IndexError:
                return done.open()
            try:
                if write.is_still_wanted():
                    resume = self._transport.resume_request
                    write.complete(await resume(write.call, write.tries, write.raise_if_canceled))
                    lane.progress_s = monotonic()
            except _WriteCanceled:
                pass
            except HeroctlError as error:
                write.complete(error)
