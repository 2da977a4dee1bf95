"""Check in a simulated cluster how long a lease lasts while its leader stalls again and again.

Under any stalls within one term, a lease lasts at least its TTL in real time, and a dead one
expires. The members count as embedded here, because otherwise a long stall would end the term.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.interface import Renewal
from heroctl_core.state.lock_commands import TakeLock

from .host import Host
from .invariants import Violation

if TYPE_CHECKING:
    from .locks import LockWorld

_LEASE: Final = b"s" * 16
_TTL_S: Final = 5.0
# Each seed uses one range of each: stalls below, around or above the election timeout, and a leader
# that runs between them for moments or for seconds.
_STALLS_S: Final = ((0.5, 0.8), (0.5, 1.5), (1.1, 4.0))
_RUNS_S: Final = ((0.1, 0.3), (0.1, 3.0))
_CYCLE_MIN_S: Final = 0.5  # A run and the stall after it must count for at least this long.
# The last renewal must arrive, a scan must find the lease, and the release must be committed.
_MARGIN_S: Final = 3.0


@dataclass(slots=True)
class _StalledHolder:
    """A holder that renews through random nodes until it dies. Times are the simulation's."""

    world: LockWorld
    dies_s: float
    confirmed_s: float  # When it sent the latest request that was confirmed.
    _next_s: float = 0.0
    _renewals: dict[Future[Renewal], float] = field(default_factory=dict)

    def step(self) -> None:
        world = self.world
        if self._next_s <= world.now_s < self.dies_s:
            self._next_s = world.now_s + world.rng.uniform(0.3, 2.0)
            renewal = world.rng.choice(world.nodes).admin_requests.renew_leases([_LEASE], ())
            self._renewals[renewal] = world.now_s
        for renewal in [each for each in self._renewals if each.done()]:
            sent_s = self._renewals.pop(renewal)
            if renewal.exception() is None and _LEASE in renewal.result().alive:
                self.confirmed_s = max(self.confirmed_s, sent_s)


def check_lease_under_stalls(world: LockWorld) -> None:
    """Run the scenario after all faults have stopped. It ends early if the leader changes."""
    host = world.leader()
    if host is None or (leader := host.node) is None:
        return
    _embed_members(world)
    term = leader.core.term
    ttl_s = _TTL_S / host.clock.rate
    holder = _StalledHolder(world, world.now_s + world.rng.uniform(0, 6), world.now_s)
    _acquire(world, leader)
    if _LEASE not in leader.machine.leases:
        return
    deadline_s = math.inf
    for running_s in _run_with_stalls(world, host):
        if host.node is not leader or not leader.leading or leader.core.term != term:
            world.stats["stalls ended by an election"] += 1
            return
        holder.step()
        if _LEASE not in leader.machine.leases:
            break
        if world.now_s >= holder.dies_s:
            deadline_s = min(deadline_s, running_s + ttl_s + _MARGIN_S)
        if running_s > deadline_s:
            raise Violation("a stalling leader lets a dead holder keep its lock")
    if (lasted_s := world.now_s - holder.confirmed_s) < ttl_s:
        raise Violation(f"a lease expired early, after {lasted_s:.2f} of {ttl_s:.2f} s")
    world.stats["expired between stalls"] += 1


def _embed_members(world: LockWorld) -> None:
    for host in world.hosts.values():
        host.candidate = replace(host.candidate, is_embedded=True)
    world.connect()
    for node in world.nodes:
        node.candidates[node.member_id] = world.hosts[node.member_id].candidate
        node.stalls._get_ack_age_s = lambda _: 0.0  # A stalled host still acknowledges packets.


def _acquire(world: LockWorld, leader: RaftNode) -> None:
    take = TakeLock("stalled", _LEASE, "holder", int(_TTL_S * 1000))
    attempt = world.lock_clients.propose(leader, take)
    while attempt is not None and not attempt.done():
        world.step()


def _run_with_stalls(world: LockWorld, host: Host) -> Iterator[float]:
    """Stall a host repeatedly. After each step, yield the least time that it must have counted."""
    stalls_s = world.rng.choice(_STALLS_S)
    runs_s = world.rng.choice(_RUNS_S)
    running_s = 0.0
    while True:
        run_s = world.rng.uniform(*runs_s)
        started_s = world.now_s
        while world.now_s < started_s + run_s:
            world.step()
            yield running_s + world.now_s - started_s
        running_s += max(run_s, _CYCLE_MIN_S)
        host.clock.lag_s += world.rng.uniform(*stalls_s)
        host.clock.end_iteration()
        world.stats["leader stalls"] += 1
        while host.clock.busy:
            world.step()
            yield running_s
