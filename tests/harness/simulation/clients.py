"""The clients of a simulated cluster and the responses that they received.

Each call goes through one node. A call with an unknown outcome is sometimes retried through another
node with the same request id. `check_end` verifies that the history of each key is linearizable and
that the log contains no write that was reported as not applied. Stale reads are checked
immediately.
"""

from __future__ import annotations

import math
import random
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from heroctl_core.base import codec
from heroctl_core.errors import HeroctlError, NotApplied
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.health.freshness import AGE_TOLERANCE_S
from heroctl_core.raft.health.status import compute_staleness_s
from heroctl_core.state.commands import DeleteJob, PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied, Outcome

from ..stress.linearizability import Kind, Operation, State, is_linearizable
from .invariants import Violation
from .machine import AppliedCommands, read_job_value

KEYS: Final = 6
# The engine's deadline on a slow clock, with a margin. Time in which the engine is stalled does not
# count, because it cannot end a call then, and stalls can follow each other without limit.
CALL_DEADLINE_S: Final = 7.0
ATTEMPTS: Final = 4
RETRY_DELAY_MAX_S: Final = 10.0


@dataclass(slots=True, eq=False)
class Call:
    """One client call, including all its attempts."""

    number: int
    key: str
    kind: Kind
    command: bytes
    request_id: bytes
    node: RaftNode
    started: int
    attempt_s: float  # The start of the current attempt, plus the stalls of its node since.
    attempts: int = 1
    retry_at_s: float = 0.0  # When to retry after a failure.
    is_attempt_done: bool = False  # The current attempt has finished.
    unknown: bool = False  # Some attempt may have taken effect.


@dataclass(slots=True)
class Clients:
    """All simulated clients.

    `stats` counts the call outcomes. `served` records for each member whether it has served a read
    (True) and a write (False).
    """

    rng: random.Random
    applications: AppliedCommands
    stats: Counter[str]
    history: dict[str, list[Operation]] = field(default_factory=dict)
    open: list[Call] = field(default_factory=list)
    served: defaultdict[str, set[bool]] = field(default_factory=lambda: defaultdict(set))
    _failed: list[Call] = field(default_factory=list)  # Calls whose last attempt failed.
    _next_deadline_check_s: float = 0.0
    _refused_ids: list[bytes] = field(default_factory=list)
    # When each of the revisions below was acknowledged.
    _acknowledged_at_s: list[float] = field(default_factory=list)
    _acknowledged_revisions: list[int] = field(default_factory=list)  # The running maximum.
    _now_s: float = 0.0
    _violation: str | None = None
    _call_count: int = 0
    _timestamp: int = 0

    def _next_timestamp(self) -> int:
        """Return the next logical timestamp, which orders the starts and ends of calls."""
        self._timestamp += 1
        return self._timestamp

    def call(self, node: RaftNode, now_s: float, kind: Kind | None = None) -> None:
        """Start a new call through `node`."""
        rng = self.rng
        self._call_count += 1
        key = f"job-{rng.randrange(KEYS)}"
        kind = kind or rng.choices(list(Kind), (40, 45, 8, 7))[0]
        request_id = rng.getrandbits(128).to_bytes(16, "big")
        command = b""
        if kind is not Kind.READ:
            stamp_ms = node.clock.time_ms()
            if rng.random() < 0.02:  # Simulate a client with a wrong clock.
                stamp_ms += rng.randint(0, 3_600_000)
            body = self._build_command(key, kind)
            command = encode(Envelope(request_id, stamp_ms, "sim", "sim", body))
        call = Call(
            self._call_count, key, kind, command, request_id, node, self._next_timestamp(), now_s
        )
        self.open.append(call)
        self._start_attempt(call)

    def probe_nodes(self, nodes: Iterable[RaftNode], now_s: float) -> None:
        """Start a read and a write through each of the nodes."""
        for node in nodes:
            self.call(node, now_s, Kind.READ)
            self.call(node, now_s, Kind.PUT)

    def check_stale_read(self, node: RaftNode, now_s: float) -> None:
        """Check that a stale read returns a past state that is no older than reported."""
        self.stats["stale reads"] += 1
        key = f"job-{self.rng.randrange(KEYS)}"
        revision = node.machine.revision
        age_s = compute_staleness_s(node, node.clock.monotonic_s())
        if read_job_value(node.machine, key) != self.applications.value_at(key, revision):
            raise Violation(f"a stale read of {key} shows what revision {revision} never had")
        at = bisect_right(self._acknowledged_at_s, now_s - (age_s + AGE_TOLERANCE_S) / 0.9)
        if at and self._acknowledged_revisions[at - 1] > revision:
            raise Violation(
                f"a stale read says it is {age_s:.2f} s old, but lacks revision "
                f"{self._acknowledged_revisions[at - 1]}, acknowledged "
                f"{now_s - self._acknowledged_at_s[at - 1]:.2f} s"
                f" ago, and shows {revision}"
            )

    def _build_command(self, key: str, kind: Kind) -> PutJob | DeleteJob:
        if kind is Kind.DELETE:
            return DeleteJob(key, None)
        spec = codec.pack(self._call_count)
        return PutJob(key, spec, {}, 0 if kind is Kind.CREATE else None)

    def _start_attempt(self, call: Call) -> None:
        call.is_attempt_done = False
        try:
            future: Future[Any] = (
                call.node.reads.submit()
                if call.kind is Kind.READ
                else call.node.propose(call.command, call.request_id)
            )
        except NotApplied:
            self._handle_error(call, NotApplied("refused at once"))
            return
        future.add_done_callback(partial(self._on_attempt_done, call))

    def _on_attempt_done(self, call: Call, future: Future[Any]) -> None:
        """Handle the result of an attempt as soon as the node delivers it."""
        error = future.exception()
        if error is None:
            self._handle_response(call, future.result())
        elif isinstance(error, HeroctlError):
            self._handle_error(call, error)
        else:
            # A future's callback must not raise.
            self._violation = f"call {call.number} ended with {error!r}"

    def _handle_response(self, call: Call, outcome: Outcome | int) -> None:
        call.is_attempt_done = True
        self.open.remove(call)
        if isinstance(outcome, int):
            self._count_outcome(call, "answered")
            self.served[call.node.member_id].add(True)
            self._record_operation(call, read_job_value(call.node.machine, call.key), accepted=True)
        elif isinstance(outcome, Applied):
            self._handle_applied(call, outcome)
        elif outcome.reason == "request_expired":
            self._count_outcome(call, "expired")
            self.served[call.node.member_id].add(False)
            if call.unknown:
                self._record_operation(call, self._get_written_value(call), accepted=None)
        elif call.kind in (Kind.CREATE, Kind.DELETE):
            self._count_outcome(call, "rejected")
            self._record_operation(call, self._get_written_value(call), accepted=False)
        else:
            self._violation = f"call {call.number} was refused: {outcome}"

    def _handle_applied(self, call: Call, outcome: Applied) -> None:
        self._count_outcome(call, "applied")
        self.served[call.node.member_id].add(False)
        self._violation = self.applications.acknowledge(call.request_id, outcome) or self._violation
        self._record_operation(
            call, self._get_written_value(call), accepted=True, revision=outcome.revision
        )
        if not self._acknowledged_revisions or outcome.revision > self._acknowledged_revisions[-1]:
            self._acknowledged_at_s.append(self._now_s)
            self._acknowledged_revisions.append(outcome.revision)

    def _handle_error(self, call: Call, error: HeroctlError) -> None:
        call.is_attempt_done = True
        not_applied = isinstance(error, NotApplied)
        call.unknown = call.unknown or not not_applied
        self._count_outcome(call, "not applied" if not_applied else "unknown")
        # Usually retry immediately through another node. Sometimes retry much later, so that the
        # request is deduplicated by state that came from a Raft snapshot.
        call.retry_at_s = self._now_s + self.rng.choice(
            (0.0, 0.0, 0.0, self.rng.uniform(0, RETRY_DELAY_MAX_S))
        )
        self._failed.append(call)

    def _get_written_value(self, call: Call) -> State:
        return None if call.kind is Kind.DELETE else call.number

    def _record_operation(
        self, call: Call, value: State, *, accepted: bool | None, revision: int | None = None
    ) -> None:
        ended = math.inf if accepted is None else self._next_timestamp()
        operation = Operation(call.kind, value, call.started, ended, accepted, revision)
        self.history.setdefault(call.key, []).append(operation)

    def _count_outcome(self, call: Call, end: str) -> None:
        self.stats[f"{'reads' if call.kind is Kind.READ else 'writes'} {end}"] += 1

    def excuse_stall(self, node: RaftNode, duration_s: float) -> None:
        """Extend the deadlines of the calls to a node whose engine could not run."""
        for call in self.open:
            if call.node is node:
                call.attempt_s += duration_s

    def step(self, live: list[RaftNode], now_s: float, *, give_up: bool) -> None:
        """Retry or abandon failed calls, and check that every attempt finishes in time."""
        self._now_s = now_s
        if self._violation is not None:
            raise Violation(self._violation)
        if now_s >= self._next_deadline_check_s:
            self._next_deadline_check_s = now_s + 0.5
            for call in self.open:
                if not call.is_attempt_done and now_s - call.attempt_s > CALL_DEADLINE_S:
                    raise Violation(f"{call.kind.value} {call.number} never ended")
        failed = self._failed
        self._failed = []
        for call in failed:
            if give_up or call.attempts == ATTEMPTS:
                self._abandon_call(call)
            elif not live or now_s < call.retry_at_s:
                self._failed.append(call)
            elif self.rng.random() < 0.7:
                self._retry_call(call, self.rng.choice(live), now_s)
            else:
                self._abandon_call(call)

    def _retry_call(self, call: Call, node: RaftNode, now_s: float) -> None:
        call.node = node
        if call.kind is Kind.READ:
            call.started = self._next_timestamp()  # A failed read has no effect.
        call.attempts = call.attempts + 1
        call.attempt_s = now_s
        self._count_outcome(call, "tried again")
        self._start_attempt(call)

    def _abandon_call(self, call: Call) -> None:
        self.open.remove(call)
        if call.kind is Kind.READ:
            return
        if call.unknown:
            self._record_operation(call, self._get_written_value(call), accepted=None)
        else:
            self._refused_ids.append(call.request_id)

    def check_calls_ended(self, node: RaftNode) -> None:
        """Check that all calls through a stopped node have finished."""
        for call in self.open:
            if call.node is node and not call.is_attempt_done:
                raise Violation(f"{call.kind.value} {call.number} hangs although its node stopped")

    def check_end(self, committed: Iterable[bytes]) -> None:
        """Check that all responses are consistent with each other and with the log."""
        everything = b"".join(committed)
        for request_id in self._refused_ids:
            if request_id in everything:
                raise Violation("a write that was certainly not applied is in the log")
        for key, operations in sorted(self.history.items()):
            if not is_linearizable(operations):
                raise Violation(f"what clients saw of {key} is not linearizable")
