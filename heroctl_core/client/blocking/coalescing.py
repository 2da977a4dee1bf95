# Made by scripts/generate from aio/coalescing.py
"""Combine the concurrent writes to one node into batches.

A write is sent immediately, by its caller, unless other writes have just been sent. It then joins a
batch, which a worker sends when it is full or those requests have ended. A batch is only one
attempt at each of its writes: retries and failover remain with each write's own `RetryState`.

A request and a log entry each cost as much as many writes, so batches must stay large. A batch
therefore ends only when its callers have resumed. Those that write again then fill the next batch,
instead of each finding the node idle and sending a separate request.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import Final

from ...errors import HeroctlError
from ..batches import (
    AttemptResult,
    Batch,
    BatchMember,
    build_batch_call,
    indicates_no_batch_support,
    split_failure,
    split_response,
)
from ..dialing import NodeAddress
from ..retry import RetryState
from ..wire import Answer, ClientRequest, ConnectFailed, ResponseLost
from .backend import Gate, Workers, resume_in_turn

SendAttempt = Callable[[ClientRequest, NodeAddress, RetryState], Answer]

BUSY_WRITES: Final = 2  # With this many writes in progress, further ones join a batch.
# A batch of this size does not wait, so that the client fills the next one while the node works.
FULL_BATCH_WRITES: Final = 32
# A request that takes longer no longer holds back other writes. A busy node must respond sooner,
# or the batches would shrink when it most needs large ones.
MAX_WAIT_S: Final = 0.025
DEADLINE_TOLERANCE_S: Final = 0.05  # An attempt may end this much before or after its deadline.
SINGLES_PERIOD_S: Final = 10.0  # A proxy that refused a batch may accept one after this.
_WORKER_GRACE_S: Final = 1.0  # The worker ends each attempt in time, with a more precise error.


class _WaitingWrite:
    """A write in a batch, whose caller waits at `done`."""

    __slots__ = ("call", "done", "is_withdrawn", "result", "tries")

    def __init__(self, call: ClientRequest, tries: RetryState) -> None:
        self.call = call
        self.tries = tries
        self.done = Gate()
        self.is_withdrawn = False
        self.result: AttemptResult = None


class WriteCoalescer:
    """Sends the batchable writes of one process or event loop to one node. Thread-safe."""

    def __init__(self, node: NodeAddress) -> None:
        self._node = node
        self._workers = Workers()
        self._lock = threading.RLock()  # It is reentrant, because a signal handler may write.
        self._open_batches: dict[Batch[_WaitingWrite], Gate] = {}  # Each with its signal to leave.
        # The start and the number of writes of each request in progress.
        self._requests: dict[object, tuple[float, int]] = {}
        self._singles_until_s = 0.0

    def attempt(self, send: SendAttempt, call: ClientRequest, tries: RetryState) -> Answer:
        """Make one attempt at a write, alone or in a batch, with the same results as `send`."""
        now_s = monotonic()
        if now_s < self._singles_until_s:
            return send(call, self._node, tries)
        if not self._open_batches and not self._is_busy(now_s):
            try:
                self._requests[tries] = now_s, 1
                return send(call, self._node, tries)
            finally:
                self._end_request(tries)
        write = _WaitingWrite(call, tries)
        try:
            self._join_batch(send, write)
            if not write.done.wait_for_worker(tries.remaining_s(now_s) + _WORKER_GRACE_S):
                raise ResponseLost("timed out")
        finally:
            write.is_withdrawn = True  # A canceled write is dropped, unless it has been sent.
        if isinstance(write.result, Exception):
            raise write.result
        return write.result or send(call, self._node, tries)

    def attempt_batch(
        self, send: SendAttempt, writes: Sequence[BatchMember]
    ) -> list[AttemptResult]:
        """Make one attempt at the writes of a `Batch`, and return the result of each."""
        if len(writes) < 2 or monotonic() < self._singles_until_s:
            return [None] * len(writes)
        call = build_batch_call([write.call for write in writes])
        tries = RetryState.for_batch(call, [write.tries for write in writes])
        try:
            return split_response(send(call, self._node, tries), len(writes))
        except (ConnectFailed, ResponseLost, HeroctlError) as failure:
            if indicates_no_batch_support(failure):
                self._singles_until_s = monotonic() + SINGLES_PERIOD_S
            return split_failure(failure, len(writes))

    def _is_busy(self, now_s: float) -> bool:
        if not self._requests:
            return False
        requests = self._requests.copy().values()  # Other threads change the original.
        return sum(n for start_s, n in requests if now_s - start_s < MAX_WAIT_S) >= BUSY_WRITES

    def _end_request(self, request: object) -> None:
        with self._lock:
            self._requests.pop(request, None)
            if self._open_batches and not self._is_busy(monotonic()):
                for departure in self._open_batches.values():
                    departure.open()

    def _join_batch(self, send: SendAttempt, write: _WaitingWrite) -> None:
        """Add a write to an open batch, or open one and start the worker that will send it."""
        with self._lock:
            for batch, departure in self._open_batches.items():
                is_added = batch.try_add(write)
                if batch.is_full:
                    departure.open()
                if is_added:
                    return
            batch = Batch(write, DEADLINE_TOLERANCE_S, FULL_BATCH_WRITES)
            departure = Gate()
            self._open_batches[batch] = departure
            if not self._is_busy(monotonic()):
                departure.open()
        disband = partial(self._disband_batch, batch)
        try:
            self._workers.start(partial(self._send_when_ready, send, batch, departure), disband)
        except RuntimeError:  # No thread can be started.
            disband()
        except BaseException:
            disband()
            raise

    def _disband_batch(self, batch: Batch[_WaitingWrite]) -> None:
        """Let each caller send its own write, if the batch has not been sent."""
        for write in self._close_batch(batch):
            write.done.open()

    def _close_batch(self, batch: Batch[_WaitingWrite]) -> list[_WaitingWrite]:
        """Stop adding to a batch, and return its writes to the first caller only."""
        with self._lock:
            if self._open_batches.pop(batch, None) is None:
                return []
        return [write for write in batch.writes if not write.is_withdrawn]

    def _send_when_ready(
        self, send: SendAttempt, batch: Batch[_WaitingWrite], departure: Gate
    ) -> None:
        remaining_s = batch.writes[0].tries.remaining_s(monotonic())
        departure.wait(min(MAX_WAIT_S, remaining_s / 2))
        self._requests[batch] = monotonic(), len(batch.writes)
        writes = self._close_batch(batch)
        interrupted = ResponseLost("the request was interrupted")
        for write in writes:
            write.result = interrupted
        try:
            for write, result in zip(writes, self.attempt_batch(send, writes), strict=True):
                write.result = result
            self._requests[batch] = monotonic(), len(writes)  # A slow request counts as busy again.
            resume_in_turn([write.done for write in writes], MAX_WAIT_S)
        finally:
            for write in writes:
                write.done.open()
            self._end_request(batch)
