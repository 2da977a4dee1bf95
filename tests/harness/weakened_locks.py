"""The rules that keep a lock with one holder, and the same with one of them taken away.

Each weaker set shows what its rule is for: some run of the simulator must fail with it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from heroctl_core.raft.interface import Renewal, Waiter
from heroctl_core.raft.lease_manager import LeaseManager, ReadWithCallback
from heroctl_core.raft.leases import HeldLeases, LeaseTracker
from heroctl_core.raft.node import RaftNode
from heroctl_core.state import rules as state_rules
from heroctl_core.state import staging
from heroctl_core.state.cluster_commands import CommitRestore
from heroctl_core.state.envelope import Envelope, encode, new_request_id
from heroctl_core.state.lock_commands import DropLocks
from heroctl_core.state.outcome import Outcome, Stamp
from heroctl_core.state.rows import LOCKS, StateRows
from heroctl_core.state.tables import Table

from .simulated_locks import TTL_S
from .simulated_machine import WatchedMachine
from .weakened import Parts


class _AnyRound(LeaseManager):
    """Says yes after any round, also one that the next leader confirmed."""

    def renew_leases(
        self,
        leases: Collection[bytes],
        waiting: Collection[Waiter],
        respond: Callable[[Renewal], object],
    ) -> None:
        node = self._node
        self._leases.record_renewals(leases, node.machine.leases, node.clock.monotonic_s())

        node.reads.submit(
            ReadWithCallback(lambda: respond(self._build_renewal_response(leases, waiting)))
        )


class _NoRound(LeaseManager):
    """Asks nobody whether it still leads."""

    def renew_leases(
        self,
        leases: Collection[bytes],
        waiting: Collection[Waiter],
        respond: Callable[[Renewal], object],
    ) -> None:
        node = self._node
        self._leases.record_renewals(leases, node.machine.leases, node.clock.monotonic_s())
        respond(self._build_renewal_response(leases, waiting))


class _QueuedDrop(LeaseManager):
    """Sends its drops the way of everybody's writes."""

    def expire_leases(self, now: float) -> None:
        node = self._node
        silent = self._leases.collect_expired(
            node.machine.leases, now, node.leadership.listening_since_s
        )
        if silent:
            time_ms = node.time_ms()
            request_id = new_request_id(time_ms, node.log.entries[-1][1].to_bytes(10))
            drop = encode(Envelope(request_id, time_ms, "leader", "raft", DropLocks(silent)))
            node.propose(drop, request_id)


class _Renewed(LeaseTracker):
    """Renews what it is about to drop."""

    def filter_valid_leases(self, leases: Iterable[bytes], held: HeldLeases) -> frozenset[bytes]:
        return frozenset(lease for lease in leases if lease in held)


class _RenewsDropped(LeaseManager):
    def on_become_leader(self) -> None:
        super().on_become_leader()
        self._leases = _Renewed()


class _Impatient(LeaseTracker):
    """Takes everybody for silent whom it has not heard itself."""

    def collect_expired(
        self, held: HeldLeases, now_s: float, listening_since_s: float
    ) -> list[list[str | bytes]]:
        self._renewed_at_s = {lease: self._renewed_at_s.get(lease, now_s - TTL_S) for lease in held}
        return super().collect_expired(held, now_s, 0.0)


class _NoPatience(LeaseManager):
    def on_become_leader(self) -> None:
        super().on_become_leader()
        self._leases = _Impatient()


def _node(duties: type[LeaseManager]) -> type[RaftNode]:
    class Weaker(RaftNode):
        def __init__(self, member_id: str, **parts: Any) -> None:
            super().__init__(member_id, **parts)
            self.locks = duties(self)

    return Weaker


def _commit_all(rows: StateRows, body: list[Any]) -> None:
    staging.commit_restore(rows, body)
    rows.tables[LOCKS], rows.leases = Table(LOCKS), {}


class _ForgetsLocks(WatchedMachine):
    """A restore into the running cluster takes locks for rows like all others."""

    def apply(self, command: bytes, stamp: Stamp) -> Outcome:
        rules = state_rules.RULES
        kept = rules[CommitRestore.kind]
        rules[CommitRestore.kind] = _commit_all
        try:
            return super().apply(command, stamp)
        finally:
            rules[CommitRestore.kind] = kept


@dataclass(frozen=True, slots=True)
class Rules:
    """What nodes are made of, and how holders and restores behave."""

    parts: Parts = field(default_factory=Parts)
    trust_s: float = TTL_S * 0.8  # so long a holder goes by its own clock
    counts_from_answer: bool = False
    raises_revision: bool = True
    waits_after_restore: bool = True


LOCKS_WITHOUT: Final = {
    "lock-term": Rules(Parts(node=_node(_AnyRound))),
    "lock-round": Rules(Parts(node=_node(_NoRound))),
    "lock-dropped": Rules(Parts(node=_node(_RenewsDropped))),
    "lock-drop-in-turn": Rules(Parts(node=_node(_QueuedDrop))),
    "lock-full-ttl": Rules(Parts(node=_node(_NoPatience))),
    "lock-own-clock": Rules(trust_s=TTL_S * 1.25),
    "lock-from-sending": Rules(counts_from_answer=True),
    "lock-restore-wait": Rules(waits_after_restore=False),
    "lock-restore-revision": Rules(raises_revision=False),
    "lock-restore-online": Rules(Parts(machine=_ForgetsLocks)),
}
