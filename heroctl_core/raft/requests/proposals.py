"""Queue writes from any thread and deliver their outcomes.

Every write has a reply that is guaranteed to complete. The reply is looked up by request id when
the command is applied locally, regardless of which leader appended it. A write made through a
follower is therefore visible there when its caller is notified, and a caller never receives another
entry's outcome (row 10 of docs/internals/pysyncobj.md).

A sent write ends as `OutcomeUnknown` only when the quorum is lost, an installed Raft snapshot skips
over it, the node stops, or its deadline passes.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from concurrent.futures import InvalidStateError
from typing import Final

from ... import limits
from ...base.clock import Clock
from ...errors import HeroctlError, NoLeader, OutcomeUnknown, Overloaded
from ...state.envelope import are_different_writes, read_fingerprint
from ...state.outcome import CallFailure, FailedOnLeader, Outcome, Rejected
from ..interface import COMMIT_BOUNDS_S, WRITE_TIMEOUT_S, CommitTimes
from .reply import AnyReply, BlockingReply, CallerQueue, OutcomeReceiver, fail_if_pending

# An entry is applied without interruption, so its duration must be bounded as well as its size.
ENTRY_COMMANDS_MAX: Final = 512
COMMAND_OVERHEAD_BYTES: Final = 8  # Room for the header that encodes a command in a batch.


class PendingWrite:
    """A pending write.

    Attributes:
        sent: The number of copies that may be in some log.
        queued: Whether the write is waiting to be sent.
        ended: Whether the outcome is known. The caller may not have been notified yet, so code that
            fails pending writes must skip this one.
        failure: The exception that this write, an extension call, raised on the leader.
    """

    __slots__ = (
        "command",
        "deadline_s",
        "ended",
        "failure",
        "queued",
        "reply",
        "request_id",
        "sent",
    )

    def __init__(
        self, command: bytes, request_id: bytes, deadline_s: float, reply: OutcomeReceiver
    ) -> None:
        self.command = command
        self.request_id = request_id
        self.deadline_s = deadline_s
        self.reply = reply
        self.sent = 0
        self.ended = False
        self.queued = True
        self.failure: CallFailure | None = None


class Proposals:
    """The queue of pending writes of one node.

    `submit` is thread-safe. Use everything else only from the engine thread.
    """

    def __init__(self, clock: Clock, wake: Callable[[], None]) -> None:
        self._clock = clock
        self._wake = wake
        self._callers = CallerQueue()
        self._inbox: deque[PendingWrite] = deque()
        self._queue: deque[PendingWrite] = deque()
        self._forward_after_s = -math.inf
        self._queued_bytes = 0
        self._forwarded: deque[bytes] = deque()  # Commands forwarded by followers.
        self._wake_at = 1  # Wake the engine once the inbox has this many writes.
        # Applied writes whose callers are not notified yet. The deadline gives the submission time.
        self._undelivered: list[tuple[OutcomeReceiver, Outcome, float]] = []
        self._latency_counts = [0] * (len(COMMIT_BOUNDS_S) + 1)
        self._latency_sum_s = 0.0
        self._by_id: dict[bytes, list[PendingWrite]] = {}
        self._closed_error: Callable[[], HeroctlError] | None = None

    def new_reply(self) -> BlockingReply:
        """Create a reply for a thread that blocks until its write completes."""
        return BlockingReply(self._callers)

    def submit(self, command: bytes, request_id: bytes, reply: AnyReply) -> AnyReply:
        """Queue a write whose outcome goes to `reply`.

        Raises:
            Overloaded: The queue is full.
        """
        # The engine empties the inbox in every iteration, so the queue must count too. Otherwise a
        # caller that outruns the disk would never be refused, and everyone's writes would time out.
        if len(self._inbox) + len(self._queue) >= limits.PROPOSAL_QUEUE:
            raise Overloaded(f"too many pending writes (the limit is {limits.PROPOSAL_QUEUE})")
        write = PendingWrite(
            command, request_id, self._clock.monotonic_s() + WRITE_TIMEOUT_S, reply
        )
        self._inbox.append(write)
        # Check after appending, so that a concurrent `close` cannot miss the write.
        if self._closed_error is not None:
            _fail_write(write, self._closed_error())
        if len(self._inbox) >= self._wake_at:
            self._wake()
        return reply

    def accept_forwarded(self, commands: list[bytes]) -> int:
        """Queue as many of a follower's commands as fit and return their number."""
        capacity = max(0, limits.PROPOSAL_QUEUE - len(self._forwarded))
        taken = commands[:capacity]
        self._forwarded.extend(taken)
        self._queued_bytes += sum(map(len, taken))
        return len(taken)

    def drain_inbox(self) -> None:
        """Move the writes submitted by other threads into the send queue."""
        self._wake_at = 1
        inbox = self._inbox
        while inbox:
            write = inbox.popleft()
            self._queue.append(write)
            self._queued_bytes += len(write.command)
            self._by_id.setdefault(write.request_id, []).append(write)

    @property
    def unsent_count(self) -> int:
        """The number of writes that are not yet appended or forwarded."""
        return len(self._queue) + len(self._forwarded) + len(self._inbox)

    def has_full_batch(self) -> bool:
        """Check whether the unsent writes would fill a whole log entry."""
        return self._queued_bytes >= limits.ENTRY_BYTES - limits.ENTRY_OVERHEAD_BYTES

    def defer_wakeup_until(self, write_count: int) -> bool:
        """Do not wake the engine thread for new writes until `write_count` are queued.

        The next call of `drain_inbox` cancels the deferral. Returns False if that many writes are
        already queued.
        """
        self._wake_at = max(1, write_count - len(self._queue) - len(self._forwarded))
        return len(self._inbox) < self._wake_at  # Check last, so that no `submit` is missed.

    @property
    def has_pending(self) -> bool:
        return bool(self._by_id or self._inbox)

    def take_batch(self, max_bytes: int) -> list[bytes]:
        """Dequeue the commands for one log entry or forwarding frame and mark them sent."""
        taken: list[bytes] = []
        for queue in (self._queue, self._forwarded):
            while queue and len(taken) < ENTRY_COMMANDS_MAX:
                head = queue[0]
                command = head.command if isinstance(head, PendingWrite) else head
                max_bytes -= len(command) + COMMAND_OVERHEAD_BYTES
                if max_bytes < 0 and taken:
                    return taken
                self._queued_bytes -= len(command)
                if isinstance(head, PendingWrite):
                    head.queued = False
                    if head.ended:  # It timed out, or an earlier copy was applied.
                        queue.popleft()
                        continue
                    head.sent += 1
                queue.popleft()
                taken.append(command)
        return taken

    def take_batch_to_forward(self, max_bytes: int) -> list[bytes]:
        """Dequeue commands to forward, or none while backing off after a rejection."""
        if self._clock.monotonic_s() < self._forward_after_s:
            return []
        return self.take_batch(max_bytes)

    def resolve(self, request_id: bytes, outcome: Outcome, applied: bytes = b"") -> None:
        """Record the outcome of the `applied` command for `notify_callers` to deliver."""
        for write in self._by_id.pop(request_id, ()):
            is_other = applied and applied != write.command  # This spares most writes the decoding.
            if is_other and are_different_writes(*map(read_fingerprint, (applied, write.command))):
                # This write only shares the id, and waits for the outcome of its own command.
                self._by_id.setdefault(request_id, []).append(write)
                continue
            write.ended = True
            explained = outcome if write.failure is None else _add_failure(outcome, write.failure)
            self._undelivered.append((write.reply, explained, write.deadline_s))

    def attach_failure(self, request_id: bytes, failure: CallFailure) -> None:
        """Keep the exception that a pending call raised on the leader, for its refusal."""
        for write in self._by_id.get(request_id, ()):
            write.failure = failure

    @property
    def undelivered_count(self) -> int:
        """The number of outcomes that the next `notify_callers` will deliver."""
        return len(self._undelivered)

    def notify_callers(self) -> None:
        """Deliver the outcomes of applied writes.

        Woken callers compete for the GIL, so call this when the engine is about to wait, after it
        has sent the next entry.
        """
        if self._undelivered:
            self._deliver_outcomes()
        # Do this on every iteration: the last woken caller may be gone and will not wake the next.
        self._callers.wake_next()

    def _deliver_outcomes(self) -> None:
        now_s = self._clock.monotonic_s()
        for reply, outcome, deadline_s in self._undelivered:
            latency_s = now_s - (deadline_s - WRITE_TIMEOUT_S)
            self._latency_counts[bisect_left(COMMIT_BOUNDS_S, latency_s)] += 1
            self._latency_sum_s += latency_s
            try:
                reply.set_result(outcome)
            except InvalidStateError:
                pass  # The node has stopped in the meantime.
        self._undelivered.clear()

    def get_commit_times(self) -> CommitTimes:
        """Return the latency histogram of completed writes, measured from `submit`."""
        return CommitTimes(tuple(self._latency_counts), self._latency_sum_s)

    def resend(self, *, after_s: float = 0.0) -> None:
        """Requeue the sent but unapplied writes in their original order.

        The state machine deduplicates by request id, so only one copy is applied. A follower waits
        `after_s` seconds before forwarding again if the leader rejected the writes.
        """
        self._drop_forwarded_commands()  # The followers that forwarded them resend them too.
        self._forward_after_s = self._clock.monotonic_s() + after_s if after_s else -math.inf
        to_resend = [w for group in self._by_id.values() for w in group if not w.queued]
        for write in to_resend:
            write.queued = True
        self._queue.extendleft(reversed(to_resend))
        self._queued_bytes += sum(len(write.command) for write in to_resend)

    def _drop_forwarded_commands(self) -> None:
        self._queued_bytes -= sum(map(len, self._forwarded))
        self._forwarded.clear()

    def fail_sent(self, reason: str) -> None:
        """Fail all writes that were already sent with OutcomeUnknown."""
        self._drop_forwarded_commands()
        for group in list(self._by_id.values()):
            for write in list(group):
                if write.sent:
                    self._remove_and_fail_write(write, OutcomeUnknown(reason))

    def fail_unsent(self, error: Callable[[], HeroctlError]) -> None:
        """Fail all queued writes, with OutcomeUnknown if an earlier copy was sent."""
        self.drain_inbox()
        while self._queue:
            write = self._queue.popleft()
            write.queued = False
            self._queued_bytes -= len(write.command)
            if write.ended:
                continue
            self._remove_and_fail_write(
                write, OutcomeUnknown(error().message) if write.sent else error()
            )

    def fail_rejected(self, request_id: bytes, error: HeroctlError) -> None:
        """Fail a write that the leader rejected.

        If it was sent more than once, its outcome is unknown: an earlier copy may be in a log.
        """
        for write in list(self._by_id.get(request_id, ())):
            is_only_copy = write.sent <= 1
            self._remove_and_fail_write(
                write, error if is_only_copy else OutcomeUnknown(error.message)
            )

    def fail_expired(self, *, leading: bool = False) -> None:
        """Fail the writes that timed out because the leader is missing or overloaded."""
        now = self._clock.monotonic_s()
        expired = [w for group in self._by_id.values() for w in group if w.deadline_s <= now]
        for write in expired:
            self._remove_and_fail_write(write, _make_timeout_error(write, leading=leading))
        # Without a leader, `take_batch` does not run. Ended writes would then fill the queue, and
        # every new write would be refused as Overloaded.
        while self._queue and self._queue[0].ended:
            self._queued_bytes -= len(self._queue.popleft().command)

    def _remove_and_fail_write(self, write: PendingWrite, error: HeroctlError) -> None:
        group = self._by_id.get(write.request_id, [])
        if write in group:
            group.remove(write)
            if not group:
                del self._by_id[write.request_id]
        _fail_write(write, error)

    def close(self, error: Callable[[], HeroctlError]) -> None:
        """Fail all pending and future writes with the reason why the node stopped."""
        self._closed_error = error
        self.notify_callers()
        while self._callers.wake_next():
            pass
        self.fail_sent(error().message)
        self.fail_unsent(error)


def _add_failure(outcome: Outcome, failure: CallFailure) -> Outcome:
    if isinstance(outcome, Rejected) and outcome.message == failure.message:
        return FailedOnLeader(outcome.reason, outcome.message, outcome.revision, failure)
    return outcome  # The run that failed was not committed.


def _make_timeout_error(write: PendingWrite, *, leading: bool) -> HeroctlError:
    """Return the error that describes a timed-out write.

    A busy leader does not say NoLeader, which would send its caller looking for an election.
    """
    if write.sent:
        return OutcomeUnknown(f"no response from the cluster within {WRITE_TIMEOUT_S:g} s")
    if leading:
        return Overloaded(
            f"the leader was too busy to process this write within {WRITE_TIMEOUT_S:g} s"
        )
    return NoLeader(f"no leader within {WRITE_TIMEOUT_S:g} s")


def _fail_write(write: PendingWrite, error: HeroctlError) -> None:
    write.ended = True
    fail_if_pending(write.reply, error)
