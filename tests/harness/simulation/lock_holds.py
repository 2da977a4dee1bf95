"""A simulated process that competes for the lock with the real `locks.hold` and `locks.release`.

It runs in a greenlet, which yields to the simulation whenever a call waits for its node.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]

from heroctl_core.errors import LockHeld, NodeFault, NotApplied, OutcomeUnknown
from heroctl_core.locks.lock import USABLE_TTL_FRACTION
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.interface import WRITE_TIMEOUT_S
from heroctl_core.services.coordination.locks import Locks
from heroctl_core.services.reads import StateReader
from heroctl_core.services.writes import unwrap_outcome
from heroctl_core.state.commands import Command
from heroctl_core.state.lock_commands import HoldLock
from heroctl_core.state.machine import StateMachine

if TYPE_CHECKING:
    from .locks import LockClients

HOLD_TTLS_S: Final = (5.0, 10.0)
_FAILURES: Final = (NotApplied, OutcomeUnknown, NodeFault, TimeoutError)


class NamedHolder:
    """A process that renews its own lock, changes its TTL, hangs, and repeats failed calls."""

    def __init__(self, group: LockClients, lock: str, number: int) -> None:
        self.group = group
        self.number = number
        self.fence = 0
        self.requests: list[Future[Any]] = []
        self._lock = lock
        self._name = f"sim-{number}"
        self._rate: float = group.rng.uniform(0.9, 1.1)
        self._renewed_s = -math.inf
        self._ttl_s = 0.0
        self._greenlet = greenlet(self._run)

    def believes_it_holds_lock(self, now_s: float) -> bool:
        return now_s * self._rate < self._renewed_s + self._ttl_s * USABLE_TTL_FRACTION

    def step(self, now_s: float, node: RaftNode) -> None:
        """Run until the next wait. A new call goes through `node`."""
        self._now_s, self._node, self._simulation = now_s, node, getcurrent()
        self._greenlet.switch()

    def close(self) -> None:
        self._greenlet.throw()

    def sleep(self, seconds: float, until: Future[Any] | None = None) -> None:
        end_s = self._now_s + seconds
        while self._now_s < end_s and not (until is not None and until.done()):
            self._simulation.switch()

    def _run(self) -> None:
        rng = self.group.rng
        ttl_s = max(HOLD_TTLS_S)
        while True:
            self.sleep(rng.uniform(4, 12) if rng.random() < 0.05 else rng.uniform(0.1, 0.8))
            is_release = self.believes_it_holds_lock(self._now_s) and rng.random() < 0.1
            if rng.random() < 0.5:
                ttl_s = rng.choice(HOLD_TTLS_S)
            while True:
                adapter: Any = _NodeAdapter(self, self._node)
                locks = Locks(adapter, StateReader(adapter), adapter)
                with suppress(*_FAILURES):
                    if is_release:
                        self._release(locks)
                    else:
                        self._hold(locks, ttl_s)
                    break
                self.sleep(0.2)

    def _release(self, locks: Locks) -> None:
        self._renewed_s = -math.inf
        self.group.stats["hold released"] += locks.release(self._lock, holder=self._name)

    def _hold(self, locks: Locks, ttl_s: float) -> None:
        started_s = self._now_s * self._rate
        old_ttl_s = self._ttl_s
        stats = self.group.stats
        self._ttl_s = min(old_ttl_s, ttl_s)
        try:
            lock = locks.hold(self._lock, holder=self._name, ttl_s=ttl_s)
        except LockHeld:
            return
        self._renewed_s = started_s
        self._ttl_s = ttl_s
        if lock.revision == self.fence:
            stats["hold shortened" if ttl_s < old_ttl_s else "hold renewed"] += 1
            if self.group.rules.trusts_old_ttl:
                self._ttl_s = max(old_ttl_s, ttl_s)
            if ttl_s != old_ttl_s and self.group.rng.random() < 0.25:
                self.sleep(max(HOLD_TTLS_S))  # Let the lock expire with its new TTL.
        elif self.believes_it_holds_lock(self._now_s):
            stats["held after a restore" if stats["restored"] else "held"] += 1
            self.group.record_grant(self, lock.revision)


@dataclass(frozen=True, slots=True)
class _Response:
    """A future for which a holder waits in simulated time. Sometimes it gives up immediately."""

    holder: NamedHolder
    future: Future[Any]

    def result(self, timeout_s: float) -> Any:
        self.holder.requests.append(self.future)
        if self.holder.group.rng.random() < 0.05:
            raise TimeoutError
        self.holder.sleep(timeout_s, self.future)
        return self.future.result(0)


@dataclass(frozen=True, slots=True)
class _NodeAdapter:
    """The parts of a replicator and a command writer that `Locks` uses."""

    holder: NamedHolder
    node: RaftNode

    @property
    def machine(self) -> StateMachine:
        return self.node.machine

    def read_barrier(self) -> _Response:
        return _Response(self.holder, self.node.reads.submit())

    def renew_leases(self, leases: Collection[bytes]) -> _Response:
        return _Response(self.holder, self.node.admin_requests.renew_leases(leases, ()))

    def write(self, command: Command, _actor: object) -> None:
        group = self.holder.group
        if isinstance(command, HoldLock):  # A seed must determine the lease.
            command = replace(command, lease=group.rng.randbytes(16))
        future = self.node.propose(*group.encode_command(self.node, command))
        unwrap_outcome(_Response(self.holder, future).result(WRITE_TIMEOUT_S))
