"""The replicator's port in memory: one voter, applied at once, for tests without disk and threads.

It passes the suite of the real engine, tests/contract/test_contract_replicator.py.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import TypeVar

from heroctl_core.base.clock import Clock, SystemClock
from heroctl_core.errors import (
    CommandRejected,
    HeroctlError,
    NodeFault,
    OutcomeUnknown,
    ReadOnly,
    RecoveryError,
    StateDefect,
)
from heroctl_core.raft.interface import (
    SYNC_TIME,
    AdminOperation,
    Generation,
    Member,
    Mode,
    NodeHeartbeats,
    RaftStatus,
    Renewal,
    Waiter,
)
from heroctl_core.raft.lease_manager import find_lock_conflict
from heroctl_core.raft.leases import LeaseTracker, LockWaitQueues
from heroctl_core.state.envelope import Envelope, encode, new_request_id
from heroctl_core.state.lock_commands import DropLocks, TakeLock
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Outcome, Stamp
from heroctl_core.state.rows import LOCKS
from heroctl_core.version import __version__

T = TypeVar("T")

MEMBER_ID = "00" * 16


class InMemoryReplicator:
    """Applies each proposal under a lock, in the caller's thread.

    Switches for tests: `go_read_only` and `go_normal`; `lose_outcomes` applies writes and answers
    OutcomeUnknown; `stall` takes writes and never answers; `fall_behind` forgets what was applied.
    """

    def __init__(self, clock: Clock | None = None, machine: StateMachine | None = None) -> None:
        self.machine = machine if machine is not None else StateMachine()
        self._clock = clock if clock is not None else SystemClock()
        self._lock = threading.RLock()
        self.restore_id = "00" * 16  # another one: another cluster, or a restored one
        self._index = 1  # of the leader's own no-op entry
        self._time_ms = 0
        self._mode = Mode.NORMAL
        self._mode_since_ms = self._clock.time_ms()
        self._quorum_until_s = self._clock.monotonic_s()
        self._losing = False
        self._term = 1
        self._stalled: list[Future[Outcome]] | None = None
        self._newest: StateMachine | None = None  # what the cluster has, while this node is behind
        self._fault: HeroctlError | None = None
        self._listener: Callable[[], None] = lambda: None
        self._heard: dict[str, float] = {}
        self._listens_since_s = self._clock.monotonic_s()
        self._leases, self._turns = LeaseTracker(), LockWaitQueues()

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        """The outcome, already there; or the failure that the switches ask for."""
        future: Future[Outcome] = Future()
        with self._lock:
            fault = self._fault or self._no_quorum("a write")
            if fault is not None:
                future.set_exception(fault)
            elif self._stalled is not None:
                self._stalled.append(future)
            elif (held := self._refuses(command)) is not None:
                future.set_exception(held)
            else:
                self._apply(command, future)
        return future

    def write(self, command: bytes, request_id: bytes, timeout_s: float) -> Outcome:
        """The outcome, at once unless the replicator stalls."""
        return self.propose(command, request_id).result(timeout_s)

    def time_ms(self) -> int:
        """The clock's, or the state's when that is ahead."""
        return max(self._clock.time_ms(), self.machine.time_ms)

    def clock_ms(self) -> int:
        """The clock's."""
        return self._clock.time_ms()

    def read_barrier(self) -> Future[int]:
        """The index of the last entry: everything is applied at once."""
        future: Future[int] = Future()
        with self._lock:
            fault = self._fault or self._no_quorum("a linearizable read")
            if fault is not None:
                future.set_exception(fault)
            else:
                self.machine, self._newest = self._newest or self.machine, None
                future.set_result(self._index)
        return future

    def on_change(self, listener: Callable[[], None]) -> None:
        """Calls it in the thread that proposes, and after a `call`, which may load the machine."""
        self._listener = listener

    def call(self, function: Callable[[], T]) -> Future[T]:
        """The result of `function`, run between two entries."""
        future: Future[T] = Future()
        with self._lock:
            try:
                future.set_result(function())
            except Exception as error:  # noqa: BLE001 – it belongs to who waits for the future
                future.set_exception(error)
            self._listener()
        return future

    def status(self) -> RaftStatus:
        """One voter that leads itself, or hears nobody."""
        with self._lock:
            leads = self._mode is Mode.NORMAL
            age_s = 0.0 if leads else self._clock.monotonic_s() - self._quorum_until_s
            return RaftStatus(
                member_id=MEMBER_ID,
                role="leader" if leads else "follower",
                leader_id=MEMBER_ID if leads else None,
                term=self._term,
                commit_index=self._index,
                applied_index=self._index,
                first_index=1,
                last_index=self._index,
                mode=self._mode,
                mode_since_ms=self._mode_since_ms,
                tick_age_s=0.0,
                last_contact_s=age_s,
                fencing="serving",
                members=(
                    Member(
                        MEMBER_ID,
                        "memory",
                        "127.0.0.1:0",
                        voter=True,
                        connected=True,
                        match_index=self._index if leads else None,
                        heard_s=0.0,
                        version=__version__,
                        leads=leads,
                    ),
                ),
                lineage=(Generation(1, self.restore_id),),
                cluster_id="00" * 16,
                state_ahead_s=(self.time_ms() - self.clock_ms()) / 1000,
            )

    def send_admin_request(
        self, order: AdminOperation, member: str = ""
    ) -> Future[tuple[Member, ...]]:
        """The one member, which can neither be removed nor hand over to another."""
        future: Future[tuple[Member, ...]] = Future()
        with self._lock:
            [only] = self.status().members
            fault = self._fault or self._no_quorum("an order")
            if fault is not None:
                future.set_exception(fault)
            elif member not in ("", SYNC_TIME, only.name, only.member_id):
                future.set_exception(CommandRejected("not_found", f"{member} is no member"))
            elif order in (AdminOperation.MEMBERS, AdminOperation.TRANSFER) and (
                member or order is AdminOperation.MEMBERS
            ):
                future.set_result((only,))
            else:
                future.set_exception(RecoveryError("there is no other voter"))
        return future

    def heartbeat(self, node: str = "") -> Future[NodeHeartbeats]:
        """Kept until `lead_anew`."""
        future: Future[NodeHeartbeats] = Future()
        with self._lock:
            now = self._clock.monotonic_s()
            if (fault := self._fault or self._no_quorum("a heartbeat")) is not None:
                future.set_exception(fault)
            else:
                if node:
                    self._heard[node] = now
                ages = {} if node else {name: now - at_s for name, at_s in self._heard.items()}
                future.set_result(NodeHeartbeats(ages, now - self._listens_since_s))
        return future

    def renew_leases(
        self, leases: Collection[bytes] = (), waiting: Collection[Waiter] = ()
    ) -> Future[Renewal]:
        """At once. Locks whose holders are silent go when somebody calls this or writes."""
        future: Future[Renewal] = Future()
        with self._lock:
            now = self._clock.monotonic_s()
            if (fault := self._fault or self._no_quorum("a renewal")) is not None:
                future.set_exception(fault)
                return future
            self._drop_silent()
            machine = self.machine
            self._leases.record_renewals(leases, machine.leases, now)
            alive = self._leases.filter_valid_leases(leases, machine.leases)
            if not leases and not waiting:
                future.set_result(Renewal(alive, waiting=self._turns.list_waiters(now)))
                return future
            may_try = self._turns.poll_waiters(
                waiting, lambda name: machine.get(LOCKS, name) is not None,
                machine.lock_changes, now,
            )  # fmt: skip
            future.set_result(Renewal(alive, may_try))
        return future

    def _refuses(self, command: bytes) -> HeroctlError | None:
        self._drop_silent()
        return find_lock_conflict(self.machine, command) if command[1] == TakeLock.kind else None

    def _drop_silent(self) -> None:
        now, machine = self._clock.monotonic_s(), self.machine
        if machine.leases and (
            silent := self._leases.collect_expired(machine.leases, now, self._listens_since_s)
        ):
            request_id = new_request_id(self.time_ms(), (self._index + 1).to_bytes(10))
            drop = Envelope(request_id, self.time_ms(), "leader", "raft", DropLocks(silent))
            self._apply(encode(drop), Future())

    def lead_anew(self) -> None:
        """As when another node leads from now on: a new term, and nothing in its memory."""
        with self._lock:
            self._term += 1
            self._heard.clear()
            self._leases, self._turns = LeaseTracker(), LockWaitQueues()
            self._listens_since_s = self._clock.monotonic_s()

    def close(self) -> None:
        """Stops taking part; what stalls fails. Idempotent."""
        self._stop(NodeFault("the replicator is closed"))

    def go_read_only(self) -> None:
        """As when no majority of voters is heard any more."""
        self._go(Mode.READ_ONLY)

    def go_normal(self) -> None:
        """As when the quorum is back."""
        self._go(Mode.NORMAL)

    def lose_outcomes(self, *, losing: bool = True) -> None:
        """From now on writes are applied, and their answers get lost."""
        with self._lock:
            self._losing = losing

    def fall_behind(self, shown: StateMachine | None = None) -> None:
        """As after a start: `shown`, or nothing, is what was applied until a barrier is reached."""
        with self._lock:
            self._newest, self.machine = self.machine, shown or StateMachine()

    def stall(self) -> None:
        """From now on writes wait until `close`."""
        with self._lock:
            self._stalled = []

    def _apply(self, command: bytes, future: Future[Outcome]) -> None:
        self._index += 1
        self._time_ms = max(self._time_ms, self._clock.time_ms())
        try:
            outcome = self.machine.apply(command, Stamp(self._index, self._time_ms))
        except StateDefect as defect:
            future.set_exception(defect)
            self._stop(defect)
            return
        if self._losing:
            future.set_exception(OutcomeUnknown("the answer got lost"))
        else:
            future.set_result(outcome)
        self._listener()

    def _no_quorum(self, what: str) -> ReadOnly | None:
        if self._mode is Mode.READ_ONLY:
            return ReadOnly(f"no majority of voters is heard, so {what} is refused")
        return None

    def _go(self, mode: Mode) -> None:
        with self._lock:
            if self._mode is Mode.NORMAL:
                self._quorum_until_s = self._clock.monotonic_s()
            self._mode = mode
            self._mode_since_ms = self._clock.time_ms()

    def _stop(self, fault: HeroctlError) -> None:
        with self._lock:
            self._fault = self._fault or fault
            stalled, self._stalled = self._stalled or [], None
        for future in stalled:
            future.set_exception(OutcomeUnknown("the replicator stopped before it answered"))
