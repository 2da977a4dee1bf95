"""Queue the extension calls of one node, and run them on a thread of their own.

The queue is worked off in rounds (call_rounds.py). A call whose conditions failed stays at its
place and runs again, when it is this node's turn.
"""

from __future__ import annotations

import logging
import queue  # Its classes are looked up at each use, because gevent may replace them later.
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from dataclasses import replace
from itertools import starmap
from typing import Final

from ... import limits
from ...base.logged_errors import redact_exception
from ...base.recorded_phrases import describes_bug_in_apply, split_operation_number
from ...base.threads.library_threads import create_library_thread, join_threads
from ...errors import (
    CommandRejected,
    HeroctlError,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    UsageError,
)
from ...raft.interface import (
    WRITE_TIMEOUT_S,
    Replicator,
)
from ...state.call_effects import describe_failure
from ...state.commands import CallExtension, Command, Transaction
from ...state.compatibility import ROWS_VERSION, SCHEMA_BY_VERSION
from ...state.envelope import find_parts
from ...state.extensions import Extension
from ...state.outcome import Applied, FailedOnLeader, Outcome, Rejected, Stale
from ...state.view import View
from ..access_control.authorization import Actor
from ..access_control.conflict_redaction import redact_future
from ..reads import StateReader, call_between_entries
from ..writes import CommandWriter, PreparedWrite
from .call_rounds import QueuedWrite, Round

_ROUND_CALLS: Final = 256
_ROUND_S: Final = 0.1  # A round takes no further calls after running for this long.
_TURN_MARGIN_S: Final = 0.05
_TURN_POLL_S: Final = 0.001
_ROUND_TRIP_MAX_S: Final = 1.0

log = logging.getLogger("heroctl.extensions")


def has_call(command: object) -> bool:
    """Check whether a command is a call, or a transaction with one. It need not be valid."""
    if isinstance(command, Transaction):
        return bool(find_parts([command.operations], CallExtension.kind))
    return isinstance(command, CallExtension)


def _get_only_call(command: Command) -> CallExtension:
    if isinstance(command, CallExtension):
        return command
    assert isinstance(command, Transaction)
    first, *others = find_parts([command.operations], CallExtension.kind)
    if others:
        raise CommandRejected("invalid", "a transaction can hold only one call of an extension")
    return CallExtension(*first)


def _get_redacted_future(queued: QueuedWrite, command: Command, actor: Actor) -> Future[Outcome]:
    is_plain = actor.operator or isinstance(command, CallExtension)
    return queued.response if is_plain else redact_future(queued.response, actor)


class CallQueue:
    """The calls that this node has received and not yet answered, in order. Thread-safe."""

    def __init__(
        self,
        extensions: Iterable[Extension],
        replicator: Replicator,
        writer: CommandWriter,
        reader: StateReader,
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._extensions = {extension.name: extension for extension in extensions}
        self._replicator = replicator
        self._writer = writer
        self._reader = reader
        self._clock_s = clock_s
        self._origin = b""
        # Callers take no lock, because a signal handler may make a call on the same thread.
        self._lock = threading.Lock()
        self._queue: deque[QueuedWrite] = deque()  # Finished writes leave when they reach the head.
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self._is_closed = False
        self._caller = threading.local()  # Its `last` is the thread's newest submitted write.
        self._proposed: list[QueuedWrite] = []
        self._outcomes: list[Future[Outcome]] | None = None  # Set when all proposed writes end.
        self._started_s = self._round_s = 0.0  # The latest round's start, and its duration.
        self._running_s = 0.0  # The part of that duration that `apply` took.

    def submit(
        self, command: Command, actor: Actor, request_id: bytes | str | None
    ) -> Future[Outcome]:
        """Queue a command with a call, without waiting. The thread's later writes wait for it."""
        queued = self.enqueue(command, actor, request_id)
        self._record_submission(queued)
        return _get_redacted_future(queued, command, actor)

    def write(self, command: Command, actor: Actor, request_id: bytes | str | None) -> Applied:
        """Queue a command with a call, and wait until it is applied or raise its error."""
        self.check_may_wait()
        queued = self.enqueue(command, actor, request_id)
        future = _get_redacted_future(queued, command, actor)
        outcome = self._writer.wait_for_outcome(queued.write, future)
        if isinstance(outcome, Rejected):
            cause = queued.run.failure if queued.run and queued.may_read else None
            cause = None if cause is None else redact_exception(cause)
            raise CommandRejected(outcome.reason, outcome.message) from cause
        return outcome

    def _record_submission(self, queued: QueuedWrite) -> Future[Outcome]:
        if (last := getattr(self._caller, "last", None)) is not None:
            last.successor = queued
        self._caller.last = queued
        return queued.response

    def enqueue(
        self, command: Command, actor: Actor, request_id: bytes | str | None
    ) -> QueuedWrite:
        """Validate, authorize and queue a call, or raise CommandRejected or NotApplied."""
        write = self._writer.prepare(command, actor, request_id)
        call = _get_only_call(command)
        extension = self._extensions.get(call.name)
        if extension is None or not 1 <= call.version <= extension.version:
            raise NotApplied(
                f"this node does not have extension {call.name} version {call.version}",
                hint="use a node that registers it",
            )
        return self._append(write, call, may_read=actor.may("read", "extension", call.name))

    def defer(self, write: PreparedWrite, *, will_wait: bool) -> Future[Outcome] | None:
        """Queue another write if its thread's last call is pending; otherwise return None."""
        last: QueuedWrite | None = getattr(self._caller, "last", None)
        if last is None or last.response.done():
            return None
        if will_wait:
            self.check_may_wait()
        return self._record_submission(self._append(write, None, may_read=False))

    def check_may_wait(self) -> None:
        """Raise UsageError on a thread that a call needs in order to finish."""
        self._replicator.check_not_engine_thread()
        if self._writer.stored_writes is not None:
            self._writer.stored_writes.check_not_own_thread()
        if threading.current_thread() is self._thread:
            raise UsageError(
                "`apply` and the callback of a call cannot wait for another call",
                hint="use submit() in the callback, or make the call from another thread",
            )

    def _append(
        self, write: PreparedWrite, call: CallExtension | None, *, may_read: bool
    ) -> QueuedWrite:
        # Only the caller waits for the backup. A round that did would block the calls of the hooks,
        # and with them the snapshot that the backup needs after a restore.
        stored = self._writer.stored_writes if write.needs_backup else None
        if stored:
            write = write._replace(needs_backup=False)
        queued = QueuedWrite(write, call, may_read, self._clock_s() + WRITE_TIMEOUT_S)
        if stored and stored.is_required:
            queued.response = stored.hold(
                write.scoped_id, write.request_id, lambda: self._push(queued)
            )
        else:
            queued.response = self._push(queued)
        return queued

    def _push(self, queued: QueuedWrite) -> Future[Outcome]:
        queued.future.set_running_or_notify_cancel()
        if len(self._queue) >= limits.PROPOSAL_QUEUE:
            raise Overloaded(f"too many pending calls (the limit is {limits.PROPOSAL_QUEUE})")
        self._queue.append(queued)
        self.start()
        return queued.future

    def start(self) -> None:
        """Wake the thread, and start it if it is not running."""
        if self._wakeups.empty():
            self._wakeups.put(None)
        if self._thread is None or self._is_closed:
            with self._lock:
                if self._thread is None:
                    thread = create_library_thread(self._run, name="heroctl-calls")
                    thread.start()
                    self._thread = thread

    def close(self) -> None:
        """Let the queued calls finish and end the thread. Call this before closing the engine."""
        self._is_closed = True
        thread = self._thread
        self._wakeups.put(None)
        if thread is not None:
            join_threads([thread], WRITE_TIMEOUT_S)

    def _run(self) -> None:
        while True:
            wait_s = self.advance()
            with self._lock:
                if self._is_closed and not self._queue:
                    self._thread = None
                    return
            with suppress(queue.Empty):
                self._wakeups.get(timeout=wait_s)

    def advance(self) -> float | None:
        """Finish and start rounds. Return the seconds until the next step, or None for no limit."""
        if self._proposed:
            if self._outcomes is None:
                return None
            self._finish_round(self._outcomes)
        self.fail_expired()
        with self._lock:
            batch = [self._queue[n] for n in range(min(len(self._queue), _ROUND_CALLS))]
        try:
            return self._start_round(batch) if batch else None
        except HeroctlError as error:
            for queued in batch:
                _fail(queued, error)
            self._proposed = []
            return 0.0

    @property
    def has_pending_calls(self) -> bool:
        return bool(self._queue)

    def fail_expired(self) -> None:
        """Fail the writes that have waited too long. Another thread does this if `apply` hangs."""
        now_s = self._clock_s()
        expired = []
        with self._lock:
            while self._queue and not (head := self._queue[0]).is_proposed:
                if not head.future.done() and head.deadline_s > now_s:
                    break
                expired.append(self._queue.popleft())
        for queued in expired:
            if not queued.future.done():
                cause = "the rows kept changing" if queued.was_stale else "calls are too slow"
                if self._replicator.machine.is_incomplete:
                    cause = "this node has not caught up with the cluster yet"
                # The first attempt of a repeated request may have been applied.
                is_repeated = self._replicator.machine.has_outcome(queued.write.scoped_id)
                error = OutcomeUnknown if is_repeated else NotApplied
                _fail(queued, error(f"no outcome within {WRITE_TIMEOUT_S:g} s: {cause}"))

    def _start_round(self, batch: list[QueuedWrite]) -> float | None:
        self._origin = self._origin or self._writer.new_request_id()[-8:]
        turn_ms = self._replicator.machine.turns.find_start_ms(self._origin)
        if turn_ms > self._replicator.time_ms():
            return _TURN_POLL_S
        if batch[0].was_stale and self._running_s > _ROUND_S:
            # Calls that began before this node's turn would spoil another slow run.
            settled_s = self._started_s + self._round_s + self._running_s / 10
            if self._clock_s() < settled_s:
                return _TURN_POLL_S
        self._started_s = self._clock_s()
        writes = self._run_calls(batch)
        self._running_s = self._clock_s() - self._started_s
        with self._lock:  # `fail_expired` must not report a write as not applied from now on.
            is_expired = bool(writes) and writes[0][0].deadline_s <= self._clock_s()
            if not writes or is_expired:
                return 0.0
            self._proposed = [queued for queued, _ in writes]
            self._outcomes = None
            for queued in self._proposed:
                queued.is_proposed = True
        self._writer.submit_together([write for _, write in writes], self._receive_outcomes)
        return None

    def _run_calls(self, batch: list[QueuedWrite]) -> list[tuple[QueuedWrite, PreparedWrite]]:
        """Answer the repeated requests in `batch`, and run as many others as fit into a round."""
        if self._replicator.machine.is_incomplete:
            # A joining node has no rows yet, and still lists the member that it replaces.
            self._reader.wait_for_barrier("linearizable")

        def read_state() -> tuple[View, list[Outcome | None]]:
            machine = self._replicator.machine
            requests = ((queued.write.scoped_id, queued.write.fingerprint) for queued in batch)
            return machine.view(), list(starmap(machine.remembered_outcome, requests))

        view, remembered = call_between_entries(self._replicator, read_state, WRITE_TIMEOUT_S)
        # The extrapolated time may be ahead of the leader's, but the time of the state never is.
        time_ms = max(view.time_ms, 0 if batch[0].was_stale else self._replicator.time_ms())
        calls = Round(
            self._extensions,
            view,
            time_ms=time_ms,
            origin=self._origin,
            names_rows=self._writer.has_schema(SCHEMA_BY_VERSION[ROWS_VERSION]),
            compute_turn_ms=self._compute_turn_ms,
            check_growth=self._writer.check_growth,
        )
        for queued, outcome in zip(batch, remembered, strict=True):
            running_s = self._clock_s() - self._started_s
            if queued.future.done():
                continue
            if calls.writes and (outcome is not None or running_s > _ROUND_S):
                break
            if outcome is not None:
                _complete(queued, outcome)
            else:
                try:
                    if not calls.add(queued):
                        break
                except HeroctlError as error:
                    _fail(queued, error)
        return calls.writes

    def _compute_turn_ms(self) -> int:
        """Return the time that this node needs to repeat the calls that it has just run."""
        round_trip_s = min(_ROUND_TRIP_MAX_S, _TURN_MARGIN_S + 2 * self._round_s)
        return int(1000 * (round_trip_s + 2 * (self._clock_s() - self._started_s)))

    def _receive_outcomes(self, outcomes: list[Future[Outcome]]) -> None:
        self._outcomes = outcomes
        self._wakeups.put(None)

    def _finish_round(self, outcomes: list[Future[Outcome]]) -> None:
        proposed = self._proposed
        self._proposed = []
        self._round_s = self._clock_s() - self._started_s
        for queued, future in zip(proposed, outcomes, strict=True):
            if (error := future.exception()) is not None:
                _fail(queued, error)
            elif isinstance(future.result(), Stale):
                queued.was_stale = True
                queued.is_proposed = False
            else:
                # A thread's writes may need a round each, so their timeouts run one after another.
                if queued.successor is not None:
                    queued.successor.deadline_s = self._clock_s() + WRITE_TIMEOUT_S
                _complete(queued, future.result())


def _complete(queued: QueuedWrite, outcome: Outcome) -> None:
    if isinstance(outcome, FailedOnLeader):
        message = outcome.failure.detail if queued.may_read else outcome.message
        outcome = Rejected(outcome.reason, message, outcome.revision)
    elif isinstance(outcome, Rejected):
        outcome = replace(outcome, message=_explain_failure(queued, outcome.message))
    with suppress(InvalidStateError):  # It has expired in the meantime.
        queued.future.set_result(outcome)
    queued.is_proposed = False


def _fail(queued: QueuedWrite, error: BaseException) -> None:
    if queued.was_stale or isinstance(error, OutcomeUnknown):
        error = OutcomeUnknown(str(error), request_id=queued.write.request_id)
    elif isinstance(error, CommandRejected):
        message = _explain_failure(queued, error.message)
        error = CommandRejected(error.reason, message, hint=error.hint)
    with suppress(InvalidStateError):
        queued.future.set_exception(error)
    queued.is_proposed = False


def _explain_failure(queued: QueuedWrite, message: str) -> str:
    """Log the exception behind a refusal, and add its text if the caller may read the rows."""
    failure = None if queued.run is None else describe_failure(queued.run)
    level = logging.ERROR if describes_bug_in_apply(message) else logging.WARNING
    _, refusal = split_operation_number(message)
    if failure is None or failure.message != refusal:
        if level == logging.ERROR:  # `apply` has returned a wrong value, or this is a retry.
            log.error("%s", message)
        return message
    log.log(level, "%s in %s", message, failure.location)
    return message.removesuffix(refusal) + failure.detail if queued.may_read else message
