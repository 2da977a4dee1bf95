"""Processes that want one lock of a simulated cluster, under all its faults, and a restore.

Each goes by its own clock, at its own rate; it sleeps, dies, loses answers, and talks through any
node. Never do two believe at once that they have the lock; fencing tokens rise; and the lock of a
dead holder is free one ttl after the last election.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from heroctl_core.errors import HeroctlError
from heroctl_core.raft.interface import Renewal, Waiter
from heroctl_core.recovery.revisions import ORIGIN_MS, choose_revision
from heroctl_core.state.cluster_commands import CommitRestore, StageRows
from heroctl_core.state.commands import Command
from heroctl_core.state.envelope import SCHEMA, Envelope, encode
from heroctl_core.state.lock_commands import DropLocks, TakeLock
from heroctl_core.state.machine import View
from heroctl_core.state.outcome import Applied, Outcome
from heroctl_core.state.rows import LOCKS

from .invariants import Violation
from .simulated_host import Host
from .simulated_machine import WatchedMachine
from .simulated_network import CALM
from .simulator import World

if TYPE_CHECKING:
    from heroctl_core.raft.node import RaftNode

    from .weakened_locks import Rules

LOCK: Final = "invoices"
TTL_S: Final = 5.0
LOCKERS: Final = 4
FREE_S: Final = TTL_S / 0.9 + 1.0  # by the slowest clock, and the way of the drop
SERVES_S: Final = 15.0  # after the last fault there is a leader


@dataclass(slots=True)
class Asked:
    """Something under way, with when it was sent by the clock of who did."""

    sent_s: float
    future: Future[Any]
    lost: bool  # the answer will not come


@dataclass(slots=True, eq=False)
class Locker:
    """One process. Seconds are those of its own clock where nothing else is said."""

    lockers: Lockers = field(repr=False)
    number: int
    rate: float
    until_s: float = -math.inf  # so long it believes that it has the lock
    lease: bytes = b""
    fence: int = 0
    sleeps_until_s: float = 0.0  # the world's
    next_s: float = 0.0
    taking: Asked | None = None
    envelope: tuple[bytes, bytes] = (b"", b"")
    renewals: list[Asked] = field(default_factory=list)
    waits_since_s: float = 0.0

    def believes(self, now_s: float) -> bool:
        """Whether it would still work under the lock at this second of the world."""
        return now_s * self.rate < self.until_s

    def go_on(self, now_s: float, node: RaftNode) -> None:
        """Does what is due; through `node` if it has to ask."""
        rng, mine_s = self.lockers.rng, now_s * self.rate
        if now_s < self.sleeps_until_s:
            return
        if rng.random() < 0.002:
            self.sleeps_until_s = now_s + rng.uniform(0.5, 12)
        self._hear(mine_s)
        if mine_s < self.until_s:
            self._hold(mine_s, node)
        elif self.taking is not None:
            if mine_s >= self.taking.sent_s + self.lockers.rules.trust_s:
                self.taking = None  # whatever is answered now
            elif self.taking.future.done() and mine_s >= self.next_s:
                self._send(mine_s, node, self.taking.sent_s)  # again, with the same request id
        elif mine_s >= self.next_s:
            self._want(mine_s, node)

    def _hold(self, mine_s: float, node: RaftNode) -> None:
        rng = self.lockers.rng
        if mine_s < self.next_s:
            return
        self.next_s = mine_s + rng.uniform(0.3, 1.2)
        fate = rng.random()
        if fate < 0.08:
            self.until_s, lease, self.lease = -math.inf, self.lease, b""
            self.lockers.stats["released"] += 1
            self.lockers.propose(node, DropLocks([[LOCK, lease]]))
        elif fate < 0.11:  # it dies, and another process comes in its place
            self.until_s, self.lease = -math.inf, b""
            self.lockers.stats["died"] += 1
        else:
            future = node.admin_requests.renew_leases([self.lease], ())
            self.renewals.append(Asked(mine_s, future, rng.random() < 0.05))

    def _want(self, mine_s: float, node: RaftNode) -> None:
        """Waits for its turn, or just tries."""
        rng = self.lockers.rng
        self.next_s = mine_s + rng.uniform(0.1, 0.6)
        if rng.random() < 0.3:
            waited_ms = int((mine_s - self.waits_since_s) * 1000)
            waiter = Waiter(self.number.to_bytes(16), LOCK, f"sim-{self.number}", waited_ms)
            self.renewals.append(
                Asked(mine_s, node.admin_requests.renew_leases((), [waiter]), lost=False)
            )
        else:
            self._take(mine_s, node)

    def _take(self, mine_s: float, node: RaftNode) -> None:
        self.lease = self.lockers.rng.getrandbits(128).to_bytes(16)
        take = TakeLock(LOCK, self.lease, f"sim-{self.number}", int(TTL_S * 1000))
        self.envelope = self.lockers.enveloped(node, take)
        self._send(mine_s, node, mine_s)

    def _send(self, mine_s: float, node: RaftNode, first_s: float) -> None:
        self.next_s = mine_s + self.lockers.rng.uniform(0.1, 0.6)
        try:
            sent = node.propose(*self.envelope)
        except HeroctlError:
            self.taking = None
            return
        self.taking = Asked(first_s, sent, self.lockers.rng.random() < 0.05)

    def _hear(self, mine_s: float) -> None:
        """Takes in what was answered."""
        rules = self.lockers.rules
        taking = self.taking
        if taking is not None and taking.future.done() and not taking.lost:
            error = taking.future.exception()
            outcome = None if error else taking.future.result()
            from_s = mine_s if rules.counts_from_answer else taking.sent_s
            if isinstance(outcome, Applied) and mine_s < from_s + rules.trust_s:
                self.taking, self.until_s = None, from_s + rules.trust_s
                self.waits_since_s = mine_s
                self.lockers.granted(self, outcome.revision)
            elif error is None or getattr(error, "reason", "") != "outcome_unknown":
                self.taking = None
        for asked in [each for each in self.renewals if each.future.done()]:
            self.renewals.remove(asked)
            if asked.lost or asked.future.exception() is not None:
                continue
            renewal: Renewal = asked.future.result()
            # A yes that comes late counts, too: the leader must not give one that is worth nothing.
            if self.lease in renewal.alive and self.taking is None:
                from_s = mine_s if rules.counts_from_answer else asked.sent_s
                self.until_s = max(self.until_s, from_s + rules.trust_s)
                self.lockers.stats["renewed"] += 1
            elif renewal.may_try and self.taking is None and mine_s >= self.until_s:
                self.lockers.stats["told to try"] += 1
                self.next_s = 0.0


@dataclass(slots=True)
class Lockers:
    """All processes. They outlive a restore of their cluster."""

    rng: Any
    rules: Rules
    stats: Counter[str]
    all: list[Locker] = field(default_factory=list)
    highest: int = 0  # fence
    _sent: int = 0

    def __post_init__(self) -> None:
        self.all = [Locker(self, n, self.rng.uniform(0.9, 1.1)) for n in range(LOCKERS)]

    def enveloped(self, node: RaftNode, command: Command) -> tuple[bytes, bytes]:
        """A command as a client of this node sends it, and its request id."""
        request_id = self.rng.getrandbits(128).to_bytes(16)
        return encode(Envelope(request_id, node.time_ms(), "sim", "sim", command)), request_id

    def propose(self, node: RaftNode, command: Command) -> Future[Outcome] | None:
        """Sends it and does not care."""
        try:
            return node.propose(*self.enveloped(node, command))
        except HeroctlError:
            return None

    def granted(self, locker: Locker, fence: int) -> None:
        """One has the lock, as it believes."""
        self.stats["granted"] += 1
        if fence <= self.highest:
            raise Violation(f"fence {fence} came after {self.highest}")
        self.highest = locker.fence = fence

    def go_on(self, world: LockWorld) -> None:
        """A step of everybody, and whether at most one believes that it has the lock."""
        nodes, now_s = world.nodes, world.now_s
        for locker in self.all if nodes else ():
            locker.go_on(now_s, self.rng.choice(nodes))
        holders = [each for each in self.all if each.believes(now_s)]
        if len(holders) > 1:
            who = " and ".join(f"{each.number} with fence {each.fence}" for each in holders)
            raise Violation(f"two have the lock: {who}")


@dataclass(slots=True, eq=False)
class LockWorld(World):
    """One generation of the cluster. `lockers` are set before its first step."""

    restored: tuple[View, int] | None = None  # what it began with: rows, and its revision
    opens_s: float = -math.inf  # the world's second from which it gives locks
    lockers: Any = None
    _known: dict[str, int] = field(default_factory=dict)

    def boot(self, host: Host) -> None:
        World.boot(self, host)
        if host.node is not None:
            left_s = self.opens_s - self.now_s
            host.node.locks.grants_from_s = host.clock.monotonic_s() + left_s

    def connect(self) -> None:
        """Everybody knows what the others can apply, also of those who are down."""
        World.connect(self)
        self._known |= dict.fromkeys(self.hosts, SCHEMA)
        for node in self.nodes:
            node.schemas.update(self._known)

    def _new_machine(self) -> WatchedMachine:
        machine = World._new_machine(self)
        if self.restored is not None:
            view, revision = self.restored
            rows = (row for row in view.rows() if row[0] != LOCKS)
            machine.load(rows, revision=revision, epoch=view.epoch + 1, time_ms=view.time_ms)
        return machine

    def live(self, until_s: float) -> Iterator[None]:
        """Faults, and processes that want the lock."""
        while self.now_s < until_s:
            if self.rng.random() < 0.1:  # or hardly anybody ever gets the lock
                self.faults.disturb()
            if self.rng.random() < 0.002:
                self._sleep()
            if self.rng.random() < 0.0005:
                self._restore_online()
            self.operators.open.clear()  # who sleeps for long answers late
            self.step()
            self.lockers.go_on(self)
            yield

    def _sleep(self) -> None:
        """A process is stopped, or its machine, whose steady clock then stands still meanwhile."""
        if up := [h for h in self.hosts.values() if h.node is not None and not h.clock.busy]:
            host, slept_s = self.rng.choice(up), self.rng.uniform(0.5, 9)
            host.clock.lag_s += slept_s
            host.clock.end_turn()
            if self.rng.random() < 0.3:
                host.clock.origin_s -= slept_s * host.clock.rate
            self.stats["suspended"] += 1

    def _restore_online(self) -> None:
        """An archive without rows takes the place of all: locks stay."""
        if nodes := self.nodes:
            node = self.rng.choice(nodes)
            for command in (StageRows("r", "", []), CommitRestore("r", 0, 0, {})):
                self.lockers.propose(node, command)
            self.stats["restored online"] += 1

    def settle(self) -> None:
        """Nothing goes wrong any more, and every process is dead: the lock is free in time."""
        self.calm, self.network.weather = True, CALM
        self.faults.end()
        self.operators.open.clear()
        began_s = elected_s = self.now_s
        term = 0
        while True:
            self.step()
            leaders = [n for n in self.nodes if n.leading and n.leadership.has_committed_in_term()]
            leader = max(leaders, key=lambda n: n.core.term, default=None)
            if leader is None:
                if self.now_s > began_s + SERVES_S:
                    raise Violation(f"no leader {SERVES_S:g} s after the last fault")
                continue
            # What the dead had sent may still come, and the leader's machine may still sleep.
            open_ones = [a for one in self.lockers.all for a in one.renewals if not a.future.done()]
            sleeps = self.hosts[leader.member_id].clock.busy
            if leader.core.term != term or open_ones or sleeps:
                term, elected_s = leader.core.term, self.now_s
            if (
                leader.machine.get(LOCKS, LOCK) is None
                and leader.leadership.has_applied_all_committed()
            ):
                return
            if self.now_s > elected_s + FREE_S:
                raise Violation(
                    f"a dead holder has the lock {FREE_S:.1f} s after the last election"
                )


def run_world(seed: int, rules: Rules, voters: int, seconds: float) -> tuple[World, str | None]:
    """The last world of a seed, and what was broken. In each third one the cluster is restored from
    an archive, in the middle: its nodes are gone, and their clients know nothing of it."""
    world = LockWorld(seed, voters, parts=rules.parts)
    world.lockers = lockers = Lockers(world.rng, rules, world.stats)
    violation = None
    try:
        if seed % 3 == 2:
            view, made_ms, due_s = world.nodes[0].machine.view(), 0, seconds / 4
            for _ in world.live(seconds / 2):
                if world.nodes and world.now_s > due_s:
                    view, due_s = world.nodes[0].machine.view(), math.inf
                    made_ms = int(world.now_s * 1000)
            revision, now_ms = view.revision, ORIGIN_MS + int(world.now_s * 1000)
            if rules.raises_revision:
                revision = choose_revision(now_ms, [(revision, ORIGIN_MS + made_ms)])
            before = world
            world = LockWorld(
                seed + 1_000_000, voters, parts=rules.parts, now_s=before.now_s,
                restored=(view, revision), opens_s=before.now_s + TTL_S * rules.waits_after_restore,
            )  # fmt: skip
            world.lockers, world.stats = lockers, before.stats
            before.close()
            world.stats["restored"] += 1
        for _ in world.live(seconds):
            pass
        world.settle()
    except Violation as error:
        violation = f"after {world.now_s:.2f} s: {error}"
    world.close()
    return world, violation
