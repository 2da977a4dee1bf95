"""Keep one token from taking all the locks, or all the places in their queues.

A lock's row does not name the token that acquired it, so each node counts the locks that were
acquired through it since it started. The check happens before a command is proposed and is not part
of the replicated state.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from ... import limits
from ...base.shares import exceeds_share
from ...errors import CommandRejected
from ...raft.interface import Replicator
from ...state.lock_commands import HoldLock, TakeLock
from ...state.rows import LOCKS
from ..access_control.authorization import Actor
from ..access_control.command_permissions import check_command_permissions
from ..values import check_name


class LockShares:
    """Per-token lock counts, which enforce each token's fair share. Thread-safe."""

    def __init__(self, replicator: Replicator) -> None:
        self._replicator = replicator
        self._mutex = threading.Lock()
        self._owners: dict[bytes, str] = {}  # the token, by lease; includes released leases
        self._counts: Counter[str] = Counter()  # the entries of `_owners`, by token
        self._pending: set[bytes] = set()  # leases that were proposed and have no outcome yet
        self._pruned_at: tuple[int, int] | None = None

    @contextmanager
    def reserve_share(self, command: TakeLock | HoldLock, actor: Actor) -> Iterator[None]:
        """Reserve one lock of the actor's quota during the `with` block.

        The caller must stay in the block until the command has an outcome.

        Raises:
            TooLarge: The actor would leave too few locks for others.
        """
        lease = command.lease
        if actor.operator or type(lease) is not bytes or not self._may_add_lock(command):
            yield  # the operator has no share, and a bad lease adds no lock
            return
        check_command_permissions(actor, command)
        with self._mutex:
            if lease not in self._owners:
                self._check_lock_quota(actor)
                self._owners[lease] = actor.name
                self._counts[actor.name] += 1
            self._pending.add(lease)
        try:
            yield
        finally:
            self._pending.discard(lease)  # the engine's thread runs this, and must not wait

    def _may_add_lock(self, command: TakeLock | HoldLock) -> bool:
        """Check that the command is neither a retry nor an update."""
        machine = self._replicator.machine
        if isinstance(command, HoldLock):
            return machine.get(LOCKS, check_name("lock", command.name)) is None
        return command.lease not in machine.leases

    def _check_lock_quota(self, actor: Actor) -> None:
        free = limits.LOCKS - len(self._pending) - len(self._replicator.machine.leases)
        if (
            exceeds_share(self._counts[actor.name], free, limits.LOCKS)
            or len(self._owners) >= 2 * limits.LOCKS
        ):
            self._forget_released_leases()
        own = self._counts[actor.name]
        if exceeds_share(own, free, limits.LOCKS):
            raise CommandRejected(
                "too_large",
                f"{actor.name} holds {own} of {limits.LOCKS} locks, and {free} are free: the rest "
                "is reserved for other tokens",
                hint="release locks that are no longer needed: heroctl lock list",
            )

    def _forget_released_leases(self) -> None:
        pending = self._pending.copy()  # first, so that a lease applied meanwhile is not missed
        machine = self._replicator.machine
        version = machine.lock_changes, len(self._owners) - len(pending)
        if version == self._pruned_at:
            return
        held = machine.leases
        self._owners = {
            lease: name for lease, name in self._owners.items() if lease in pending or lease in held
        }
        self._counts = Counter(self._owners.values())
        self._pruned_at = version[0], len(self._owners) - len(pending)


class WaiterShares:
    """Per-token counts of the waiters or sessions that wait through this node. Thread-safe."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._owners: dict[bytes, tuple[str, float]] = {}  # the token and the expiry time, by id
        self._counts: Counter[str] = Counter()
        self._next_cleanup_s = 0.0

    def admit(self, ids: Iterable[bytes], actor: Actor, duration_s: float) -> set[bytes]:
        """Count `ids` for the next `duration_s`, and return those within the actor's share."""
        if actor.operator:
            return set(ids)
        now_s = time.monotonic()
        admitted = set()
        with self._mutex:
            if now_s >= self._next_cleanup_s:
                self._next_cleanup_s = now_s + 1.0
                self._owners = {key: own for key, own in self._owners.items() if own[1] > now_s}
                self._counts = Counter(name for name, _ in self._owners.values())
            for key in ids:
                if key not in self._owners:
                    free = limits.LOCK_WAITERS - len(self._owners)
                    if exceeds_share(self._counts[actor.name], free, limits.LOCK_WAITERS):
                        continue
                    self._counts[actor.name] += 1
                self._owners[key] = actor.name, now_s + duration_s
                admitted.add(key)
        return admitted
