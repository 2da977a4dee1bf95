"""Locks: who holds one and who waits, a way to take one away, and what holders tell the leader."""

from __future__ import annotations

import builtins
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from dataclasses import replace
from typing import Final

from ..base.quoting import as_text, quote
from ..errors import NoLeader
from ..raft.interface import READ_TIMEOUT_S, Renewal, Replicator, Waiter
from ..state.commands import Command
from ..state.lock_commands import BreakLock, DropLocks, TakeLock
from ..state.locks import TTL_MS
from ..state.outcome import Outcome
from ..state.rows import LOCKS
from ..values.rows import HeldLock as HeldLock
from ..values.rows import Written
from ..values.value import value_of
from .access_control.authorization import OPERATOR, Actor, check_actor, check_right
from .reads import Consistency, Fields, Reader
from .resources.base import Listed
from .values import check_name, check_new_name, invalid
from .writes import Writer, writing

_GRACE_S: Final = 1.0


class Locks(Listed[HeldLock]):
    """Gets and lists the locks that are held, and takes them away. Any thread."""

    noun = right = "lock"
    table, value = LOCKS, HeldLock
    collection = "locks"

    def __init__(self, writer: Writer, reader: Reader, replicator: Replicator) -> None:
        super().__init__(writer, reader)
        self._replicator = replicator

    @writing
    def drop(
        self,
        name: str,
        *,
        now: bool = False,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Takes a lock from its holder, who hears of it with the next renewal; it is free after its
        ttl. With `now` it is free at once, while the holder may still believe in it: for one that
        is certainly gone."""
        check_right(actor, "write", self.right, as_text(name))
        return self._writer.write(self.drop_command(name, now=now), actor, request_id)

    @staticmethod
    def drop_command(name: str, *, now: bool = False) -> Command:
        """The validated command, for submit."""
        check_name("lock", name)
        return BreakLock(name, now)

    def of_row(self, name: str, fields: Fields) -> HeldLock:
        ttl_s, is_broken = fields["ttl_ms"] / 1000, "broken_ms" in fields
        return value_of(HeldLock, {**fields, "name": name, "ttl_s": ttl_s, "is_broken": is_broken})

    def _completed(
        self, found: builtins.list[HeldLock], consistency: Consistency
    ) -> builtins.list[HeldLock]:
        """With who waits, which only the leader knows."""
        if consistency == "stale" or not found:
            return found
        try:
            renewal = self._replicator.renew().result(READ_TIMEOUT_S + _GRACE_S)
        except TimeoutError as error:
            raise NoLeader("no leader told who waits for locks") from error
        waiting: dict[str, builtins.list[str]] = {}
        for each in renewal.waiting:
            waiting.setdefault(each.lock, []).append(each.holder)
        return [replace(lock, waiting=tuple(waiting.get(lock.name, ()))) for lock in found]


class Leases:
    """What those who hold locks need, in this process and over HTTP: see locks.session.Service."""

    look_s = 0.05

    def __init__(self, writer: Writer, reader: Reader, replicator: Replicator) -> None:
        self._writer = writer
        self._reader = reader
        self._replicator = replicator
        self.new_request_id = writer.new_request_id

    @staticmethod
    def take_command(name: str, lease: bytes, holder: str, ttl_s: float, note: str = "") -> Command:
        """The validated command."""
        check_new_name("lock", name)
        least, most = (ms / 1000 for ms in TTL_MS)
        if type(ttl_s) not in (int, float) or not least <= ttl_s <= most:
            raise invalid(f"lock {name}: ttl_s is {quote(ttl_s)}; allowed: {least:g} to {most:g}")
        return TakeLock(name, lease, holder, int(ttl_s * 1000), note)

    def take(
        self, name: str, lease: bytes, holder: str, ttl_s: float, note: str, request_id: bytes
    ) -> int:
        """See locks.session.Service."""
        command = self.take_command(name, lease, holder, ttl_s, note)
        return self._writer.write(command, OPERATOR, request_id).revision

    def renew(
        self,
        leases: Mapping[bytes, str],
        waiting: Collection[Waiter] = (),
        *,
        actor: Actor = OPERATOR,
    ) -> Future[Renewal]:
        """See locks.session.Service. Who has lost the right to write a lock cannot keep it."""
        check_actor(actor)
        if actor.operator:
            return self._replicator.renew(leases.keys(), waiting)
        for name in sorted({*leases.values(), *(each.lock for each in waiting)}):
            actor.check("write", "lock", name)
        permitted = self._authorize(leases.keys(), actor)
        if permitted or waiting:
            return self._replicator.renew(permitted, waiting)
        # The leader would answer an empty renewal with the waiters of every lock.
        nothing: Future[Renewal] = Future()
        nothing.set_result(Renewal(frozenset()))
        return nothing

    def _authorize(self, leases: Collection[bytes], actor: Actor) -> builtins.list[bytes]:
        """Return the leases that hold a lock, after checking that `actor` may write those locks.

        The leader renews by lease alone, so the lock names that the caller gave prove nothing.
        """
        if any(lease not in self._replicator.machine.leases for lease in leases):
            self._reader.barrier("linearizable")  # This node may not have applied the lock yet.
        held, permitted = self._replicator.machine.leases, []
        for lease in leases:
            if (lock := held.get(lease)) is not None:
                if not actor.may("write", "lock", lock[0]):
                    raise actor.denied("write the lock of a lease in this renewal")
                permitted.append(lease)
        return permitted

    def release(self, name: str, lease: bytes) -> Future[Outcome]:
        """See locks.session.Service."""
        return self._writer.submit(DropLocks([[name, lease]]), OPERATOR)

    def changes(self) -> int:
        """See locks.session.Service."""
        return self._replicator.machine.lock_changes
