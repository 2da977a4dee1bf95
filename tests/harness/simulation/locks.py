"""Simulate processes that compete for one lock, under all faults and across a restore.

Each process has its own clock rate. It can pause, die, lose responses, and use any node. The
simulation checks that two processes never believe they hold the lock at the same time, that fencing
tokens increase, and that a dead holder's lock is free one TTL after the last election. It
ends with checks that waiters are served in order, and that a leader's repeated stalls neither
shorten a lease nor keep a dead one. In two of five seeds, most processes use `locks.hold`.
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
from heroctl_core.recovery.planning.revisions import ORIGIN_MS, choose_unused_revision
from heroctl_core.state.cluster_commands import CommitRestore, StageRows
from heroctl_core.state.commands import Command
from heroctl_core.state.envelope import SCHEMA, Envelope, encode
from heroctl_core.state.lock_commands import DropLocks, TakeLock
from heroctl_core.state.outcome import Applied, Outcome
from heroctl_core.state.rows import LOCKS
from heroctl_core.state.view import View

from .host import Host
from .invariants import Violation
from .lock_holds import HOLD_TTLS_S, NamedHolder
from .lock_queue import check_fifo_order
from .lock_stalls import check_lease_under_stalls
from .machine import WatchedMachine
from .network import RELIABLE
from .simulator import World

if TYPE_CHECKING:
    from heroctl_core.raft.consensus.node import RaftNode

    from .weakened_locks import LockRules

LOCK: Final = "invoices"
TTL_S: Final = 5.0
CLIENT_COUNT: Final = 4
NAMED_HOLDER_COUNT: Final = 3
ELECTION_DEADLINE_S: Final = 15.0  # There must be a leader this long after the last fault.


@dataclass(slots=True)
class PendingRequest:
    """A request in flight, with its send time on the sender's clock."""

    sent_s: float
    future: Future[Any]
    lost: bool  # The response will be lost.


@dataclass(slots=True, eq=False)
class LockClient:
    """A process that competes for the lock. Times are on its own clock unless noted."""

    group: LockClients = field(repr=False)
    number: int
    rate: float
    until_s: float = -math.inf  # It believes that it holds the lock until this time.
    lease: bytes = b""
    fence: int = 0
    sleeps_until_s: float = 0.0  # In simulation time.
    next_s: float = 0.0
    pending_acquire: PendingRequest | None = None
    envelope: tuple[bytes, bytes] = (b"", b"")
    renewals: list[PendingRequest] = field(default_factory=list)
    waits_since_s: float = 0.0

    def believes_it_holds_lock(self, now_s: float) -> bool:
        """Check whether the process believes it holds the lock at this simulation time."""
        return now_s * self.rate < self.until_s

    def step(self, now_s: float, node: RaftNode) -> None:
        """Perform the actions that are due, sending any request through `node`."""
        rng = self.group.rng
        local_s = now_s * self.rate
        if now_s < self.sleeps_until_s:
            return
        if rng.random() < 0.002:
            self.sleeps_until_s = now_s + rng.uniform(0.5, 12)
        self._process_responses(local_s)
        if local_s < self.until_s:
            self._act_as_holder(local_s, node)
        elif self.pending_acquire is not None:
            if local_s >= self.pending_acquire.sent_s + self.group.rules.trust_s:
                self.pending_acquire = None  # Any response would now come too late.
            elif self.pending_acquire.future.done() and local_s >= self.next_s:
                self._send_acquire(
                    local_s, node, self.pending_acquire.sent_s
                )  # Retry with the same request id.
        elif local_s >= self.next_s:
            self._seek_lock(local_s, node)

    def _act_as_holder(self, local_s: float, node: RaftNode) -> None:
        rng = self.group.rng
        if local_s < self.next_s:
            return
        self.next_s = local_s + rng.uniform(0.3, 1.2)
        fate = rng.random()
        if fate < 0.08:
            self.until_s, lease, self.lease = -math.inf, self.lease, b""
            self.group.stats["released"] += 1
            self.group.propose(node, DropLocks([[LOCK, lease]]))
        elif fate < 0.11:  # The process dies, and a new one replaces it.
            self.until_s = -math.inf
            self.lease = b""
            self.group.stats["died"] += 1
        else:
            future = node.admin_requests.renew_leases([self.lease], ())
            self.renewals.append(PendingRequest(local_s, future, rng.random() < 0.05))

    def _seek_lock(self, local_s: float, node: RaftNode) -> None:
        """Poll the wait queue, or try to acquire the lock directly."""
        rng = self.group.rng
        self.next_s = local_s + rng.uniform(0.1, 0.6)
        if rng.random() < 0.3:
            waited_ms = int((local_s - self.waits_since_s) * 1000)
            waiter = Waiter(self.number.to_bytes(16), LOCK, f"sim-{self.number}", waited_ms)
            self.renewals.append(
                PendingRequest(local_s, node.admin_requests.renew_leases((), [waiter]), lost=False)
            )
        else:
            self._start_acquire(local_s, node)

    def _start_acquire(self, local_s: float, node: RaftNode) -> None:
        self.lease = self.group.rng.getrandbits(128).to_bytes(16)
        take = TakeLock(LOCK, self.lease, f"sim-{self.number}", int(TTL_S * 1000))
        self.envelope = self.group.encode_command(node, take)
        self._send_acquire(local_s, node, local_s)

    def _send_acquire(self, local_s: float, node: RaftNode, first_s: float) -> None:
        self.next_s = local_s + self.group.rng.uniform(0.1, 0.6)
        try:
            sent = node.propose(*self.envelope)
        except HeroctlError:
            self.pending_acquire = None
            return
        self.pending_acquire = PendingRequest(first_s, sent, self.group.rng.random() < 0.05)

    def _process_responses(self, local_s: float) -> None:
        """Process the responses that have arrived."""
        rules = self.group.rules
        taking = self.pending_acquire
        if taking is not None and taking.future.done() and not taking.lost:
            error = taking.future.exception()
            outcome = None if error else taking.future.result()
            from_s = local_s if rules.counts_from_response else taking.sent_s
            if isinstance(outcome, Applied) and local_s < from_s + rules.trust_s:
                self.pending_acquire = None
                self.until_s = from_s + rules.trust_s
                self.waits_since_s = local_s
                self.group.record_grant(self, outcome.revision)
            elif error is None or getattr(error, "reason", "") != "outcome_unknown":
                self.pending_acquire = None
        for request in [process for process in self.renewals if process.future.done()]:
            self.renewals.remove(request)
            if request.lost or request.future.exception() is not None:
                continue
            renewal: Renewal = request.future.result()
            # A late renewal also counts, because the leader must never grant one that is invalid.
            if self.lease in renewal.alive and self.pending_acquire is None:
                from_s = local_s if rules.counts_from_response else request.sent_s
                self.until_s = max(self.until_s, from_s + rules.trust_s)
                self.group.stats["renewed"] += 1
            elif renewal.may_try and self.pending_acquire is None and local_s >= self.until_s:
                self.group.stats["told to try"] += 1
                self.next_s = 0.0


@dataclass(slots=True)
class LockClients:
    """All competing processes. They outlive a restore of their cluster."""

    rng: Any
    rules: LockRules
    stats: Counter[str]
    all: list[LockClient] = field(default_factory=list)
    named: list[NamedHolder] = field(default_factory=list)
    longest_ttl_s: float = TTL_S
    highest_fence: int = 0  # The highest fencing token granted so far.
    _sent: int = 0

    def __post_init__(self) -> None:
        self.all = [LockClient(self, n, self.rng.uniform(0.9, 1.1)) for n in range(CLIENT_COUNT)]

    def use_named_holders(self) -> None:
        """Replace most of the processes with ones that use `locks.hold`."""
        del self.all[:NAMED_HOLDER_COUNT]
        self.named = [NamedHolder(self, LOCK, number) for number in range(NAMED_HOLDER_COUNT)]
        self.longest_ttl_s = max(HOLD_TTLS_S)

    def encode_command(self, node: RaftNode, command: Command) -> tuple[bytes, bytes]:
        """Encode a command as a client of `node` would, and return it with its request id."""
        request_id = self.rng.getrandbits(128).to_bytes(16)
        return encode(Envelope(request_id, node.time_ms(), "sim", "sim", command)), request_id

    def propose(self, node: RaftNode, command: Command) -> Future[Outcome] | None:
        """Propose a command. Return None if the node refuses it immediately."""
        try:
            return node.propose(*self.encode_command(node, command))
        except HeroctlError:
            return None

    def record_grant(self, locker: LockClient | NamedHolder, fence: int) -> None:
        """Record that a process acquired the lock, and check that the fencing token increased."""
        self.stats["granted"] += 1
        if fence <= self.highest_fence:
            raise Violation(f"fence {fence} came after {self.highest_fence}")
        self.highest_fence = locker.fence = fence

    def step(self, world: LockWorld) -> None:
        """Step every process, and check that at most one believes it holds the lock."""
        nodes = world.nodes
        now_s = world.now_s
        processes: list[LockClient | NamedHolder] = [*self.all, *self.named]
        for locker in processes if nodes else ():
            locker.step(now_s, self.rng.choice(nodes))
        holders = [process for process in processes if process.believes_it_holds_lock(now_s)]
        if len(holders) > 1:
            description = " and ".join(
                f"{process.number} with fence {process.fence}" for process in holders
            )
            raise Violation(f"two have the lock: {description}")


@dataclass(slots=True, eq=False)
class LockWorld(World):
    """One generation of the cluster. Set `lockers` before the first step."""

    restored: tuple[View, int] | None = None  # The restored rows and the initial revision.
    opens_s: float = -math.inf  # The simulation time from which it grants locks.
    lock_clients: Any = None
    _schemas: dict[str, int] = field(default_factory=dict)

    def boot(self, host: Host) -> None:
        World.boot(self, host)
        if host.node is not None:
            left_s = self.opens_s - self.now_s
            host.node.locks.grants_from_s = host.clock.monotonic_s() + left_s

    def connect(self) -> None:
        """Update the connections, and tell every node the schema of all hosts, running or not."""
        World.connect(self)
        self._schemas |= dict.fromkeys(self.hosts, SCHEMA)
        for node in self.nodes:
            node.schemas.update(self._schemas)

    def _new_machine(self) -> WatchedMachine:
        machine = World._new_machine(self)
        if self.restored is not None:
            view, revision = self.restored
            rows = (row for row in view.rows() if row[0] != LOCKS)
            machine.load(rows, revision=revision, epoch=view.epoch + 1, time_ms=view.time_ms)
        return machine

    def run_with_faults(self, until_s: float) -> Iterator[None]:
        """Run faults and lock clients until `until_s`, yielding after each step."""
        while self.now_s < until_s:
            if self.rng.random() < 0.1:  # With more faults, the lock would rarely be acquired.
                self.faults.maybe_inject_fault()
            if self.rng.random() < 0.002:
                self._suspend_random_host()
            if self.rng.random() < 0.0005:
                self._restore_online()
            self.operators.open.clear()  # A long-suspended node responds after the deadline.
            self.step()
            self.lock_clients.step(self)
            yield

    def _suspend_random_host(self) -> None:
        """Suspend a process, or its whole machine, in which case the monotonic clock stops too."""
        if up := [h for h in self.hosts.values() if h.node is not None and not h.clock.busy]:
            host = self.rng.choice(up)
            slept_s = self.rng.uniform(0.5, 9)
            host.clock.lag_s += slept_s
            host.clock.end_iteration()
            if self.rng.random() < 0.3:
                host.clock.origin_s -= slept_s * host.clock.rate
            self.stats["suspended"] += 1

    def _restore_online(self) -> None:
        """Restore an empty archive into the running cluster. Locks must survive this."""
        if nodes := self.nodes:
            node = self.rng.choice(nodes)
            for command in (StageRows("r", "", []), CommitRestore("r", 0, 0, {})):
                self.lock_clients.propose(node, command)
            self.stats["restored online"] += 1

    def check_lock_is_released(self) -> None:
        """Stop all faults and lock clients, and check that the lock is released in time."""
        self.faults_stopped = True
        self.network.conditions = RELIABLE
        self.faults.repair_all()
        self.operators.open.clear()
        began_s = elected_s = self.now_s
        # The TTL on the slowest clock, plus time to commit the release.
        deadline_s = self.lock_clients.longest_ttl_s / 0.9 + 1.0
        term = 0
        while True:
            self.step()
            leaders = [n for n in self.nodes if n.leading and n.leadership.has_committed_in_term()]
            leader = max(leaders, key=lambda n: n.core.term, default=None)
            if leader is None:
                if self.now_s > began_s + ELECTION_DEADLINE_S:
                    raise Violation(f"no leader {ELECTION_DEADLINE_S:g} s after the last fault")
                continue
            # Renewals from dead processes may still arrive, and the leader may still be suspended.
            pending_renewals = [
                a for one in self.lock_clients.all for a in one.renewals if not a.future.done()
            ]
            pending_renewals += [
                a for one in self.lock_clients.named for a in one.requests if not a.done()
            ]
            sleeps = self.hosts[leader.member_id].clock.busy
            if leader.core.term != term or pending_renewals or sleeps:
                term = leader.core.term
                elected_s = self.now_s
            if (
                leader.machine.get(LOCKS, LOCK) is None
                and leader.leadership.has_applied_all_committed()
            ):
                return
            if self.now_s > elected_s + deadline_s:
                raise Violation(
                    f"a dead holder has the lock {deadline_s:.1f} s after the last election"
                )


def run_world(seed: int, rules: LockRules, voters: int, seconds: float) -> tuple[World, str | None]:
    """Run one seed and return the final simulation and the violation, if any.

    For every third seed, the cluster is restored from an archive halfway through. Its old nodes
    disappear without their clients noticing.
    """
    world = LockWorld(seed, voters, parts=rules.parts)
    world.lock_clients = lockers = LockClients(world.rng, rules, world.stats)
    if seed % 5 >= 3:
        lockers.use_named_holders()
    violation = None
    try:
        if seed % 3 == 2:
            view = world.nodes[0].machine.view()
            snapshot_ms = 0
            due_s = seconds / 4
            for _ in world.run_with_faults(seconds / 2):
                if world.nodes and world.now_s > due_s:
                    view = world.nodes[0].machine.view()
                    due_s = math.inf
                    snapshot_ms = int(world.now_s * 1000)
            revision = view.revision
            now_ms = ORIGIN_MS + int(world.now_s * 1000)
            if rules.raises_revision:
                revision = choose_unused_revision(now_ms, [(revision, ORIGIN_MS + snapshot_ms)])
            before = world
            pause_s = lockers.longest_ttl_s * rules.waits_after_restore
            world = LockWorld(
                seed + 1_000_000, voters, parts=rules.parts, now_s=before.now_s,
                restored=(view, revision), opens_s=before.now_s + pause_s,
            )  # fmt: skip
            world.lock_clients = lockers
            world.stats = before.stats
            before.close()
            world.stats["restored"] += 1
        for _ in world.run_with_faults(seconds):
            pass
        world.check_lock_is_released()
        check_fifo_order(world)
        check_lease_under_stalls(world)
    except Violation as error:
        violation = f"after {world.now_s:.2f} s: {error}"
    for holder in lockers.named:
        holder.close()
    world.close()
    return world, violation
