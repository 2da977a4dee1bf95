"""Check in a simulated cluster that lock waiters are served in their order of arrival.

Waiters arrive through random nodes while the lock is held. Some are notified, some also park, and
some poll, as callers of the HTTP API may. One gives up or dies, and a newcomer tries to take the
lock at every step. Most waiters release the lock immediately, so that the leader invites their
successors in advance.
"""

from __future__ import annotations

import math
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from heroctl_core.base.codec import unpack
from heroctl_core.errors import HeroctlError, NotApplied, OutcomeUnknown
from heroctl_core.raft.interface import Waiter
from heroctl_core.raft.leases.waiter_ids import (
    compute_lease_prefix,
    make_turn_request,
    make_waiter_id,
    make_withdrawal,
)
from heroctl_core.raft.log.entries import REGULAR
from heroctl_core.state.lock_commands import DropLocks, TakeLock
from heroctl_core.state.outcome import Applied

from .invariants import Violation

if TYPE_CHECKING:
    from heroctl_core.raft.consensus.node import RaftNode

    from .locks import LockWorld

HANDOFF: Final = [DropLocks.kind, TakeLock.kind]
_LOCK: Final = "queue"
_WAITER_COUNT: Final = 6
_ARRIVAL_INTERVAL_S: Final = 0.2  # This exceeds the delay of a report on a reliable network.
_HOLD_TIMES_S: Final = (0.2, 0.2, 2.6)  # The last outlasts a waiter that neither reports nor parks.
_WAITER_HOLD_TIMES_S: Final = (0, 0, 0, 0, 0.05, 0.4)  # The last outlasts an invitation.
_DEADLINE_S: Final = 20.0


@dataclass(slots=True, eq=False)
class _Contender:
    world: LockWorld
    name: str
    node: RaftNode
    session: bytes | None  # None for a contender that polls.
    parks: bool = False
    since_s: float = 0.0
    report_s: float = 0.0
    release_s: float = math.inf
    has_turn: bool = False
    fence: int = 0
    responses: list[Future[Any]] = field(default_factory=list)
    turn: Future[Any] | None = None
    attempt: Future[Any] | None = None
    envelope: tuple[bytes, bytes] | None = None

    @property
    def waiter(self) -> bytes:
        return make_waiter_id(self.session, 0) if self.session else self.name.encode().ljust(16)

    @property
    def lease(self) -> bytes:
        return compute_lease_prefix(self.waiter) + bytes(8)

    def take(self) -> None:
        """Start an attempt, or record the result of the previous one."""
        if self.attempt is None:
            take = TakeLock(_LOCK, self.lease, self.name, 60_000)
            envelope = self.envelope or self.world.lock_clients.encode_command(self.node, take)
            with suppress(HeroctlError):
                self.attempt = self.node.propose(*envelope)
                self.envelope = envelope
        elif self.attempt.done():
            outcome = self.attempt.exception() or self.attempt.result()
            self.attempt, self.fence = None, outcome.revision if isinstance(outcome, Applied) else 0
            # A retry that was not applied says nothing about the earlier attempts with its id.
            if not isinstance(outcome, OutcomeUnknown | NotApplied):
                self.envelope = None

    def release(self) -> None:
        self.world.lock_clients.propose(self.node, DropLocks([[_LOCK, self.lease]]))

    def wait_in_line(self, now_s: float) -> None:
        renew = self.node.admin_requests.renew_leases
        waiter = Waiter(self.waiter, _LOCK, self.name, int((now_s - self.since_s) * 1000))
        if now_s >= self.report_s and not self.parks:
            self.report_s = now_s + (1.0 if self.session else 0.3)
            self.responses.append(renew((), [waiter]))
        if self.session and (self.turn is None or self.turn.done()):
            self.turn = renew([make_turn_request(self.session)], [waiter] * self.parks)
            self.responses.append(self.turn)
        done = [response for response in self.responses if response.done()]
        self.responses = [response for response in self.responses if response not in done]
        self.has_turn |= any(not r.exception() and r.result().may_try for r in done)
        if self.attempt or self.has_turn:
            self.has_turn &= self.attempt is not None  # A turn during an attempt causes another.
            self.take()


def list_lock_commands(node: RaftNode) -> list[list[int]]:
    """Return the kinds of the lock commands in each log entry that has any."""
    entries = [data for data, *_ in node.log.load(node.log.entries[1:]) if data[0] == REGULAR]
    kinds = [[command[1] for command in unpack(data[1:])[1]] for data in entries]
    kept = [[kind for kind in each if kind in (DropLocks.kind, TakeLock.kind)] for each in kinds]
    return [each for each in kept if each]


def check_fifo_order(world: LockWorld) -> None:
    """Run the scenario after all faults have stopped. A disturbed cluster promises no order."""
    rng = world.rng
    nodes = [
        host.node
        for host in world.hosts.values()
        if host.node is not None and not host.clock.busy and host.node.leader_id is not None
        and host.node.member_id in host.node.configuration.members
    ]  # fmt: skip
    if not nodes:
        return

    def create(name: str, *, polls: bool = False) -> _Contender:
        return _Contender(world, name, rng.choice(nodes), None if polls else rng.randbytes(8))

    def is_disturbed() -> bool:
        if [node.core.term for node in nodes] != terms or not set(nodes) <= set(world.nodes):
            return True
        # A replacement may still remove a node, whose own configuration never shows that.
        leaders = [node for node in world.nodes if node.leading]
        return any(n.member_id not in each.configuration.members for each in leaders for n in nodes)

    if rng.random() < 0.7:  # Only a lock that changes hands quickly leads to invitations.
        world.network.conditions = world.network.conditions._replace(latency_s=(0, 0.002))
    terms = [node.core.term for node in nodes]
    deadline_s = world.now_s + _DEADLINE_S
    holder = create("holder")
    newcomer = create("newcomer")
    while not holder.fence and world.now_s < deadline_s:
        holder.take()
        world.step()
    line = [create(f"waiter-{n}", polls=rng.random() < 0.3) for n in range(_WAITER_COUNT)]
    for position, waiter in enumerate(line):
        waiter.since_s = world.now_s + position * _ARRIVAL_INTERVAL_S
        waiter.parks = waiter.session is not None and rng.random() < 0.5
    release_s: float | None = line[-1].since_s + rng.choice(_HOLD_TIMES_S)
    while not all(w.fence and w.release_s == math.inf for w in line) and not is_disturbed():
        if world.now_s > deadline_s:
            raise Violation("a waiter was never served")
        if release_s is not None and world.now_s >= release_s:
            release_s = None
            quitter = line.pop(rng.randrange(len(line)))
            if quitter.session and rng.random() < 0.8:
                quitter.node.admin_requests.renew_leases([make_withdrawal(quitter.waiter)], ())
            holder.release()
        for waiter in [w for w in line if world.now_s >= w.since_s and not w.fence]:
            waiter.wait_in_line(world.now_s)
            if waiter.fence:
                waiter.release_s = world.now_s + rng.choice(_WAITER_HOLD_TIMES_S)
        for waiter in [w for w in line if world.now_s >= w.release_s]:
            waiter.release_s = math.inf
            waiter.release()
        if release_s is None and not newcomer.fence:
            newcomer.take()
            if newcomer.fence:
                newcomer.release()
        world.step()
    if not is_disturbed():
        served = [contender for contender in (*line, newcomer) if contender.fence]
        if (order := sorted(served, key=lambda contender: contender.fence)) != served:
            raise Violation(f"served out of order: {', '.join(each.name for each in order)}")
        world.stats["served in order"] += len(line)
        world.stats["handed over in one entry"] += list_lock_commands(nodes[0]).count(HANDOFF)
        world.stats["served after parking"] += sum(waiter.parks for waiter in line)
