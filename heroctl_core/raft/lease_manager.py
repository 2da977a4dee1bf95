"""What a leader does for locks: it hears the holders, drops the locks of silent ones, tells those
who wait whose turn it is, and refuses a lock that is held before that costs a log entry.

A renewal counts in one term only. The next leader knows nothing of it, and drops a lease by its own
memory; so a yes is said only by who noted it and leads on, after a majority has confirmed that, and
from rows that are as new. A drop is decided and appended in one turn: in a queue it could come
through after the next leader has heard the holder.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import TYPE_CHECKING

from ..base.codec import unpack
from ..errors import CommandRejected, HeroctlError, NotApplied
from ..state.envelope import Envelope, encode, new_request_id, open_envelope, request_id_of
from ..state.lock_commands import DropLocks, TakeLock
from ..state.locks import held
from ..state.rows import LOCKS
from .interface import Renewal, Waiter
from .leases import Leases, Turns

if TYPE_CHECKING:
    from ..state.machine import StateMachine
    from .node import RaftNode


class Round(Future[int]):
    """A linearizable read that calls `then` when it is confirmed. What fails there ends the engine;
    in a callback of a future it would be lost."""

    def __init__(self, then: Callable[[], object]) -> None:
        super().__init__()
        self._then = then

    def set_result(self, result: int) -> None:
        super().set_result(result)
        self._then()


class LockDuties:
    """Those of one node. `refuses` may be called by any thread, the rest by the engine's only."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._leases, self._turns = Leases(), Turns()
        self.opens_s = -math.inf  # before this the generation gives no locks: see locks_open_s

    def begin(self) -> None:
        """The node just became leader: it has heard nobody yet."""
        self._leases, self._turns = Leases(), Turns()

    def renew(
        self,
        leases: Collection[bytes],
        waiting: Collection[Waiter],
        answer: Callable[[Renewal], object],
    ) -> None:
        """Notes what somebody asks, see Replicator.renew. The answer comes once it is certain that
        this node still led; never when it did not."""
        node, memory = self._node, self._leases
        memory.hear(leases, node.machine.leases, node.clock.monotonic_s())

        def confirmed() -> None:
            if node.leading and memory is self._leases:
                answer(self._answer(leases, waiting))

        node.reads.submit(Round(confirmed))

    def _answer(self, leases: Collection[bytes], waiting: Collection[Waiter]) -> Renewal:
        node, now = self._node, self._node.clock.monotonic_s()
        alive = self._leases.alive(leases, node.machine.leases)
        if not leases and not waiting:
            return Renewal(alive, waiting=self._turns.all(now))
        changes = node.machine.lock_changes
        return Renewal(alive, self._turns.ask(waiting, self._is_held, changes, now))

    def _is_held(self, name: str) -> bool:
        return self._node.machine.get(LOCKS, name) is not None

    def work(self, now: float) -> None:
        """Drops the locks whose holders said nothing for their ttl."""
        node, leading = self._node, self._node.leadership
        if now < self._leases.due_s or not leading.has_room():
            return
        silent = self._leases.silent(node.machine.leases, now, leading.listens_since_s)
        if silent:
            # An index is applied once in a generation: nobody else makes the same id.
            index = node.log.entries[-1][1] + 1
            time_ms = node.time_ms()
            request_id = new_request_id(time_ms, index.to_bytes(10))
            drop = Envelope(request_id, time_ms, "leader", "raft", DropLocks(silent))
            leading.append([encode(drop)], now)

    def refuses(self, command: bytes) -> HeroctlError | None:
        """Why a command that takes a lock needs no place in the log; None for every other one."""
        if command[1] != TakeLock.kind:
            return None
        left_s = self.opens_s - self._node.clock.monotonic_s()
        if left_s > 0:
            return _closed(left_s)
        return refusal_of_take(self._node.machine, command)

    def admitted(self, commands: list[bytes]) -> list[bytes]:
        """Those that are not refused, for a leader whose generation gives no locks yet: some had
        waited here since before this node led."""
        kept = []
        for command in commands:
            if (error := self.refuses(command)) is None:
                kept.append(command)
            else:
                self._node.proposals.refused(request_id_of(command), error)
        return kept


def refusal_of_take(machine: StateMachine, command: bytes) -> CommandRejected | None:
    """Why a TakeLock would be refused by these rows: somebody has the lock. From any thread. Who
    has it already by this attempt repeats it, and the state knows the answer."""
    name, lease, *_ = open_envelope(command)[6]
    found = machine.get(LOCKS, name) if type(name) is str else None
    row = None if found is None else unpack(found)
    if row is None or row["lease"] == lease:
        return None
    return CommandRejected("conflict", held(name, row))


def _closed(left_s: float) -> NotApplied:
    if left_s == math.inf:
        return NotApplied(
            "this cluster was restored and is not confirmed yet: it gives no locks, for the one "
            "before may still have their holders",
            hint="heroctl status says what confirms it",
        )
    return NotApplied(
        f"this cluster was restored: it gives locks again in {math.ceil(left_s)} s, when no holder "
        "from before can still believe in one",
        hint="try again then",
    )
