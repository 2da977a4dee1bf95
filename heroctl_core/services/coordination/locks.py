"""Services to list, hold and break locks, and to acquire, renew and release their leases."""

from __future__ import annotations

import builtins
import math
import os
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from dataclasses import replace
from typing import Final

from ...base.quoting import as_text
from ...base.service import Service
from ...base.threads.deadlines import limit_wait
from ...base.threads.futures import map_future
from ...errors import Conflict, LockHeld, NoLeader, NotFound, Overloaded
from ...locks.holds import check_hold, confirm_hold, convert_ttl_to_ms, is_held_as_requested
from ...raft.interface import READ_TIMEOUT_S, TURN_WAIT_S, Renewal, Replicator, Waiter
from ...raft.leases.waiter_ids import (
    PARK_OFFER,
    PARK_S,
    LockTurn,
    make_turn_request,
    make_withdrawal,
)
from ...state.commands import Command
from ...state.lock_commands import BreakLock, DropLocks, HoldLock, ReleaseLock, TakeLock
from ...state.locks import LEASE_BYTES, is_hold_of
from ...state.outcome import Outcome
from ...values.rows import HeldLock, Written
from ...values.value import build_row_value
from ..access_control.authorization import OPERATOR, Actor, check_actor_type, check_permission
from ..reads import LOCAL, Consistency, Fields, ReadLevel, StateReader
from ..resources.base import ReadOnlyResource
from ..time_limits import limit_calls
from ..values import check_name, check_new_name, invalid_input, validate_expected_revision
from ..writes import CommandWriter, document_write
from .lock_shares import WaiterShares

_GRACE_S: Final = 1.0


class Locks(ReadOnlyResource[HeldLock], kind="lock"):
    """The locks that are currently held: get, list, hold, release and break them. Thread-safe."""

    _value = HeldLock

    def __init__(self, writer: CommandWriter, reader: StateReader, replicator: Replicator) -> None:
        super().__init__(writer, reader)
        self._replicator = replicator

    def hold(
        self,
        name: str,
        *,
        holder: str,
        ttl_s: float = 15.0,
        note: str = "",
        actor: Actor = OPERATOR,
    ) -> HeldLock:
        """Acquire or renew a lock that belongs to `holder` instead of this process.

        On return, the lock is held for `ttl_s`, counted from the start of the call. Call this again
        before then: nothing renews the lock in the background, and `close()` does not release it.
        The call never waits for another holder. If it fails without a rejection, repeat it, and
        meanwhile assume the shorter of the old and the new TTL.

        Args:
            name: The name of the lock.
            holder: The name of the holder. Processes that pass the same name are one holder.
            ttl_s: How long the lock lasts, from 5 to 120 seconds. Each call may change it.
            note: One line of free text, up to 4 KiB. Each call may change it.
            actor: The caller whose permissions are checked.

        Returns:
            The lock, without its waiters. Its `revision` is the fencing token, which changes only
            if the lock was free in between.

        Raises:
            LockHeld: The lock has another holder, is broken, or is reserved for a waiter.
            CommandRejected: The call was refused, as Denied, Invalid or TooLarge.
            NotApplied: The cluster has no quorum, was just restored, or has an outdated member.
            OutcomeUnknown: The lock may have been acquired or changed.
        """
        command = self._build_hold_command(name, holder, ttl_s, note)
        lock = self._renew_hold(name, holder, actor)
        if lock is not None and is_held_as_requested(lock, command.ttl_ms, note):
            return lock
        try:
            self._writer.write(command, actor)
        except Conflict as error:
            raise LockHeld(error.message, hint=error.hint) from None
        return confirm_hold(name, self._renew_hold(name, holder, actor), command.ttl_ms)

    def release(self, name: str, *, holder: str, actor: Actor = OPERATOR) -> bool:
        """Release a lock that was acquired with `hold`.

        Args:
            name: The name of the lock.
            holder: The name of the holder.
            actor: The caller whose permissions are checked.

        Returns:
            False if `holder` does not have the lock.

        Raises:
            CommandRejected: The call was refused, as Denied or Invalid.
            NotApplied: The cluster has no leader or no quorum.
            OutcomeUnknown: The release may still take effect. Repeat it before the next `hold`.
        """
        if (lock := self._find_hold(name, holder, actor)) is None:
            return False
        try:
            self._writer.write(ReleaseLock(name, holder, lock.revision), actor)
        except (Conflict, NotFound):
            return False
        return True

    @staticmethod
    def _build_hold_command(name: str, holder: str, ttl_s: float, note: str) -> HoldLock:
        check_new_name("lock", name)
        check_hold(name, holder, note)
        return HoldLock(name, os.urandom(LEASE_BYTES), holder, convert_ttl_to_ms(name, ttl_s), note)

    def _find_hold(self, name: str, holder: str, actor: Actor) -> HeldLock | None:
        self._authorize_hold(name, holder, actor)
        row = self._read_hold(name, holder, "linearizable")
        return None if row is None else self._build_value(name, row)

    def _renew_hold(self, name: str, holder: str, actor: Actor) -> HeldLock | None:
        """Renew and return the lock if `holder` has it and it is not broken."""
        self._authorize_hold(name, holder, actor)
        row = self._read_hold(name, holder, LOCAL)
        renewed_lease = None
        for _ in range(2):  # The first row may be out of date.
            if row is not None and self._renew_at_leader([row["lease"]]).alive:
                renewed_lease = row["lease"]
            # Only a read after the renewal shows a TTL that the leader has granted.
            if (row := self._read_hold(name, holder, "linearizable")) is None:
                return None
            if row["lease"] == renewed_lease:
                return self._build_value(name, row)
        return None

    def _authorize_hold(self, name: str, holder: str, actor: Actor) -> None:
        check_permission(actor, "write", self._right, check_name("lock", name))
        check_hold(name, holder)

    def _read_hold(self, name: str, holder: str, consistency: ReadLevel) -> Fields | None:
        row = self._reader.find(self._table, name, consistency)
        return row if row is not None and is_hold_of(row, holder) else None

    def _renew_at_leader(self, leases: Collection[bytes]) -> Renewal:
        """Renew `leases`. If there are none, the response lists the waiters of all locks."""
        timeout_s = limit_wait(READ_TIMEOUT_S + _GRACE_S)
        try:
            return self._replicator.renew_leases(leases).result(timeout_s)
        except TimeoutError as error:
            raise NoLeader("no leader responded in time with the state of the locks") from error

    @document_write
    def drop(
        self,
        name: str,
        *,
        now: bool = False,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Break a lock.

        The holder finds out at its next renewal, and the lock becomes free after its TTL.

        Args:
            name: The name of the lock.
            now: Free the lock immediately, although the holder may still believe that it has it.
                Use this only if the holder is certainly gone.
            expect: The fencing token that the lock must have, or None for any holder.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "write", self._right, as_text(name))
        return self._writer.write(
            self.drop_command(name, now=now, expect=expect), actor, request_id
        )

    @staticmethod
    def drop_command(name: str, *, now: bool = False, expect: int | None = None) -> Command:
        """Build the command that breaks a lock, for use with `submit`.

        Args:
            name: The name of the lock.
            now: Free the lock immediately, although the holder may still believe that it has it.
                Use this only if the holder is certainly gone.
            expect: The fencing token that the lock must have, or None for any holder.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_name("lock", name)
        validate_expected_revision(expect)
        return BreakLock(name, now, expect)

    def _build_value(self, name: str, fields: Fields) -> HeldLock:
        ttl_s = fields["ttl_ms"] / 1000
        is_broken = "broken_ms" in fields
        return build_row_value(
            HeldLock, {**fields, "name": name, "ttl_s": ttl_s, "is_broken": is_broken}
        )

    def _add_unstored_fields(
        self, locks: builtins.list[HeldLock], consistency: Consistency
    ) -> builtins.list[HeldLock]:
        """Add the waiters of each lock, which only the leader knows."""
        if consistency == "stale" or not locks:
            return locks
        renewal = self._renew_at_leader(())
        waiting: dict[str, builtins.list[str]] = {}
        for waiter in renewal.waiting:
            waiting.setdefault(waiter.lock, []).append(waiter.holder)
        return [replace(lock, waiting=tuple(waiting.get(lock.name, ()))) for lock in locks]


class Leases(Service):
    """Acquires, renews and releases lock leases for local and HTTP callers."""

    poll_interval_s = 0.05

    def __init__(self, writer: CommandWriter, reader: StateReader, replicator: Replicator) -> None:
        self._writer = writer
        self._reader = reader
        self._replicator = replicator
        self.new_request_id = writer.new_request_id
        self._waiter_shares = WaiterShares()
        self._session_shares = WaiterShares()

    @staticmethod
    def take_command(name: str, lease: bytes, holder: str, ttl_s: float, note: str = "") -> Command:
        """Build the command that acquires a lock. `lease` is a random id for this acquisition."""
        check_new_name("lock", name)
        return TakeLock(name, lease, holder, convert_ttl_to_ms(name, ttl_s), note)

    def take(
        self, name: str, lease: bytes, holder: str, ttl_s: float, note: str, request_id: bytes
    ) -> int:
        """Try once to acquire a lock, wait for a quorum, and return the fencing token.

        Raises:
            LockHeld: Another process holds the lock or is ahead in its queue.
            Conflict: `lease` already holds a lock.
        """
        command = self.take_command(name, lease, holder, ttl_s, note)
        try:
            return self._writer.write(command, OPERATOR, request_id).revision
        except Conflict as error:
            if lease in self._replicator.machine.leases:
                raise
            raise LockHeld(error.message, hint=error.hint) from None

    def renew(
        self,
        leases: Mapping[bytes, str],
        waiting: Collection[Waiter] = (),
        *,
        actor: Actor = OPERATOR,
    ) -> Future[Renewal]:
        """Ask the leader to renew leases and to keep waiters in their queues.

        `leases` has the name of each lease's lock, by lease id.

        Raises:
            Denied: The actor may not, or may no longer, write one of the locks.
        """
        check_actor_type(actor)
        if not actor.operator and not self._are_known(leases):
            self._reader.wait_for_barrier("linearizable")  # This node may be behind.
        return self._renew_known(leases, waiting, actor)

    def _are_known(self, leases: Collection[bytes]) -> bool:
        return all(lease in self._replicator.machine.leases for lease in leases)

    def _renew_known(
        self, leases: Mapping[bytes, str], waiting: Collection[Waiter], actor: Actor
    ) -> Future[Renewal]:
        """Renew without blocking. A token's leases that this node does not know count as lost."""
        if actor.operator:
            return self._replicator.renew_leases(leases.keys(), waiting)
        for name in sorted({*leases.values(), *(waiter.lock for waiter in waiting)}):
            actor.check("write", "lock", name)
        permitted = self._authorize_lease_renewals(leases.keys(), actor)
        admitted = self._waiter_shares.admit((w.waiter for w in waiting), actor, TURN_WAIT_S)
        if permitted or admitted:
            queued = [waiter for waiter in waiting if waiter.waiter in admitted]
            return self._replicator.renew_leases(permitted, queued)
        if waiting and not leases:
            raise _make_too_many_waiters_error(actor)
        # The leader would answer an empty renewal with the waiters of every lock.
        empty_renewal: Future[Renewal] = Future()
        empty_renewal.set_result(Renewal(frozenset()))
        return empty_renewal

    def _authorize_lease_renewals(
        self, leases: Collection[bytes], actor: Actor
    ) -> builtins.list[bytes]:
        """Return those `leases` that hold a lock, and raise Denied if `actor` may not write one.

        Each lock's name is looked up in the state. The names that the caller sent cannot be
        trusted, because the leader renews by lease id alone.
        """
        held = self._replicator.machine.leases
        permitted = []
        for lease in leases:
            if (lock := held.get(lease)) is not None:
                if not actor.may("write", "lock", lock[0]):
                    raise actor.build_denial("write the lock of a lease in this renewal")
                permitted.append(lease)
        return permitted

    def _poll_turn(
        self, session: bytes, name: str, parked: Collection[Waiter], actor: Actor = OPERATOR
    ) -> Future[LockTurn]:
        """Long-poll the leader until a waiter of `session` may try, and keep `parked` in line."""
        for lock in sorted({name, *(waiter.lock for waiter in parked)}):
            check_permission(actor, "write", "lock", lock)
        ids = {waiter.waiter for waiter in parked}
        wait_s = PARK_S if parked else TURN_WAIT_S
        has_place = self._session_shares.admit([session], actor, wait_s)
        if not has_place or self._waiter_shares.admit(ids, actor, wait_s) != ids:
            raise _make_too_many_waiters_error(actor)
        marker = make_turn_request(session)

        def build_turn(renewal: Renewal) -> LockTurn:
            return LockTurn(renewal.may_try, may_park=PARK_OFFER in renewal.alive)

        return map_future(self._replicator.renew_leases([marker], parked), build_turn)

    def withdraw(self, waiters: Mapping[bytes, str], *, actor: Actor = OPERATOR) -> Future[Renewal]:
        """Remove waiters that have given up from their queues. `waiters` maps ids to lock names."""
        if not waiters:  # The leader would answer an empty renewal with the waiters of every lock.
            raise invalid_input("cannot withdraw from lock queues: no waiter was given")
        for name in waiters.values():
            check_permission(actor, "write", "lock", name)
        return self._replicator.renew_leases(list(map(make_withdrawal, waiters)))

    def limit_time(self, timeout_s: float) -> Leases:
        """Return a view of this service whose calls have a timeout."""
        return self if timeout_s == math.inf else limit_calls(self, timeout_s)

    def release(self, name: str, lease: bytes) -> Future[Outcome]:
        """Release the lock `name` that `lease` holds, and return a future for the outcome."""
        return self._writer.submit(DropLocks([[name, lease]]), OPERATOR)

    def count_changes(self) -> int:
        """Return a counter that changes whenever a lock is acquired or released."""
        return self._replicator.machine.lock_changes


def _make_too_many_waiters_error(actor: Actor) -> Overloaded:
    return Overloaded(f"{actor.name} has too many lock waiters: the rest is kept for other tokens")
