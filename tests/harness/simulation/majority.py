"""Simulate a cluster whose minority stays down while everything else changes.

After the minority is lost, machines are added, removed and restarted, disks are replaced, a new
version of an extension is deployed, leadership moves and connections flap. A machine's
configuration never lists those that were added after it. The invariants are:

1. Every change of the members completes.
2. All connections between running members recover, in both directions.
3. Every kind of operation then works through every running member, at the first attempt.
4. A lost member that finally returns catches up, whoever leads, and disturbs nobody.
5. A stale read on a joining node never returns revision 0, and a restarted node never serves a
   revision older than its own committed log.

The data directories, nodes and catalogues are real. Raft's safety is checked after every step.

The sockets are imitated (connections.py), and the simulation makes one call at a time.
"""

from __future__ import annotations

import hashlib
import random
from concurrent.futures import Future
from dataclasses import dataclass, field
from itertools import permutations
from typing import Any, Final

from heroctl_core.errors import HeroctlError, RecoveryError
from heroctl_core.raft.members.roster import get_live_members

from .catalogue import CatalogueMember
from .connections import Connections
from .generations import GenerationWorld
from .invariants import Violation
from .majority_operations import OPERATIONS
from .stale_read_checks import StaleReadChecks

_STEP_S: Final = 0.125  # This is just above the heartbeat interval.
_HOP_S: Final = 1 / 512  # The time that a frame takes while a caller waits.
_RULE_CHECK_INTERVAL_S: Final = 0.75
_SETTLE_S: Final = 40.0
_CHANGES: Final = 4
_EXTRA_VOTERS_MAX: Final = 2


@dataclass
class MajorityWorld(GenerationWorld):
    """Three or five founders, and the machines that join them."""

    connections: Connections = field(init=False)
    serving: list[CatalogueMember] = field(default_factory=list)  # These must be voters.
    lost: list[CatalogueMember] = field(default_factory=list)  # These are voters that are down.
    _stale_reads: StaleReadChecks = field(init=False)
    _founders: list[CatalogueMember] = field(default_factory=list)
    _removed: list[CatalogueMember] = field(default_factory=list)
    _has_snapshots: bool = False
    _name_count: int = 0

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        self.faults_stopped = True  # No process is killed inside a step.
        self.links = self.connections = Connections(self)
        self._stale_reads = StaleReadChecks(self.stats)
        self._has_snapshots = self.rng.random() < 0.5

    def run(self, seconds: float = 0.0) -> None:
        """Lose a minority, change the cluster, use it, and let a lost member return."""
        self._found_cluster(5 if self.seed % 2 else 3)
        self._lose_minority()
        for _ in range(_CHANGES):
            self._make_random_change()
        if self.rng.random() < 0.5:
            self._flap_connections()
        self._settle("the connections did not recover", all_connections=True)
        for member in self.serving:
            self._use(member, *OPERATIONS)
        self._return_lost_member()

    def digest(self) -> str:
        revisions = [member.node.machine.revision for member in self.serving if member.node]
        history = (self.now_s, revisions, sorted(self.stats.items()))
        return hashlib.sha256(repr(history).encode()).hexdigest()

    # -- The course of a run

    def _found_cluster(self, size: int) -> None:
        names = [f"n{number}" for number in range(1, size + 1)]
        self._founders = [self._create_machine(name, names, size) for name in names]
        for member in self._founders:
            self._start(member)
        self._settle("the cluster did not form")
        self._use(self.rng.choice(self.serving), "setting", "extension call")
        self._settle("the first writes did not reach every member")

    def _create_machine(self, name: str, peers: list[str], expect: int) -> CatalogueMember:
        member = CatalogueMember(self, name, self.directory / name, peers, expect)
        self.members[name] = member
        self.serving.append(member)
        return member

    def _start(self, member: CatalogueMember) -> None:
        self.boot(member)
        self._stale_reads.record_start(member)
        self._stale_reads.check(member)

    def _lose_minority(self) -> None:
        count = self.rng.randint(1, len(self.serving) // 2)
        for member in self.rng.sample(self.serving, count):
            if self.rng.random() < 0.5:
                self.stats["members lost silently"] += 1
                self.connections.make_unresponsive(member)
            self.stats["members lost"] += 1
            member.stop()
            self.serving.remove(member)
            self.lost.append(member)
        self._settle("the majority elected no leader")

    def _make_random_change(self) -> None:
        """Make a change after which the members that are up are still a majority."""
        voter_count = len(self.serving) + len(self.lost)
        changes = [self._restart, self._move_leadership, self._flap_connections]
        if self.serving[0].extension_version == 1:
            changes.append(self._deploy_new_version)
        if voter_count < len(self._founders) + _EXTRA_VOTERS_MAX:
            changes += [self._add_machine, self._add_machine]
        if len(self.serving) - 1 > len(self.lost):
            changes += [self._remove_machine, self._remove_machine]
        if len(self.serving) - 1 > voter_count // 2:
            changes += [self._replace_disk] * 3
        self.rng.choice(changes)()
        if self._has_snapshots and (node := self.rng.choice(self.serving).node) is not None:
            node.begin_dump()

    def _return_lost_member(self) -> None:
        if newcomers := [member for member in self.serving if member not in self._founders]:
            self.stats["returns under a new leader"] += 1
            self._transfer_leadership(self.rng.choice(newcomers))
        other = self.rng.choice(self.serving)
        member = self.lost.pop()
        # A node stops at a Raft snapshot with rows of a newer version, until it is upgraded.
        if self._has_snapshots or self.rng.random() < 0.3:
            member.extension_version = other.extension_version
        self.serving.append(member)
        self.connections.unresponsive.discard(member.name)
        self._start(member)
        self._settle(f"{member.name} returned but did not catch up", all_connections=True)
        self._use(other, "extension call")
        if member.extension_version == other.extension_version:
            self._use(member, "setting", "lock", "extension call on the leader")
        else:
            self.stats["returns with the old version"] += 1
            self._use(member, "setting", "lock")

    # -- Changes

    def _add_machine(self) -> None:
        """Start a machine that lists either the running members, or the one that it joins."""
        self.stats["machines added"] += 1
        contact = self.rng.choice(self.serving)
        known = self.rng.choice([self.serving, [contact]])
        member = self._create_machine(f"n{len(self.members) + 1}", [m.name for m in known], 0)
        member.extension_version = contact.extension_version
        self._join(member)

    def _replace_disk(self) -> None:
        self.stats["disks replaced"] += 1
        member = self.rng.choice(self.serving)
        self._maybe_die_silently(member)
        member.wipe()
        self._join(member)

    def _join(self, member: CatalogueMember) -> None:
        self._start(member)
        if self.rng.random() < 0.3:
            self.stats["restarts during a join"] += 1
            self.wait(self.rng.uniform(0.5, 2.0))
            self._restart_member(self.rng.choice([member, self.rng.choice(self.serving)]))
        self._settle(f"{member.name} did not become a voter")

    def _remove_machine(self) -> None:
        self.stats["machines removed"] += 1
        self._settle("the connections did not recover", all_connections=True)
        member, operator = self.rng.sample(self.serving, 2)
        self._removed.append(member)
        try:
            operator.open_catalogue().members.remove(member.name)
        except HeroctlError as error:
            raise Violation(f"{operator.name} cannot remove {member.name}: {error}") from error
        self.serving.remove(member)
        self._settle(f"the removal of {member.name} did not complete")

    def _restart(self) -> None:
        """Restart one member, or all of them at once."""
        members = self.rng.sample(self.serving, self.rng.choice([1, 1, len(self.serving)]))
        for member in members:
            self._restart_member(member)
        self._settle("the majority did not recover from a restart")

    def _deploy_new_version(self) -> None:
        self.stats["deploys"] += 1
        for member in self.rng.sample(self.serving, len(self.serving)):
            member.extension_version = 2
            self._restart_member(member)
            self.wait(self.rng.uniform(0.0, 0.5))
        self._settle("the majority did not recover from a deploy")

    def _restart_member(self, member: CatalogueMember) -> None:
        self.stats["restarts"] += 1
        self._maybe_die_silently(member)
        member.stop()
        self._start(member)

    def _maybe_die_silently(self, member: CatalogueMember) -> None:
        """Possibly keep the peers from noticing that the member's process is about to end."""
        if self.rng.random() < 0.25:
            self.connections.make_unresponsive(member)
            self.connections.unresponsive.discard(member.name)

    def _move_leadership(self) -> None:
        self._settle("the connections did not recover", all_connections=True)
        self._transfer_leadership(self.rng.choice(self.serving))

    def _transfer_leadership(self, target: CatalogueMember) -> None:
        self.stats["transfers of leadership"] += 1
        operator = self.rng.choice(self.serving)
        try:
            operator.open_catalogue().members.transfer_leader(target.name)
        except HeroctlError as error:
            raise Violation(f"{target.name} cannot become the leader: {error}") from error
        self._settle(f"the members did not follow {target.name}")

    def _flap_connections(self) -> None:
        """Reset the connections between two members, or let them die, several times."""
        self.stats["flapping links"] += 1
        pair = self.rng.sample(self.serving, 2)
        for _ in range(self.rng.randint(1, 4)):
            self.rng.shuffle(pair)
            if connection := self.connections.find(*pair):
                if self.rng.random() < 0.5:
                    self.connections.reset(connection)
                else:
                    connection.is_dead = True
            self.wait(self.rng.uniform(0.0, 1.0))

    # -- Invariants

    def _settle(self, problem: str, *, all_connections: bool = False) -> None:
        """Wait until the expected voters have the leader's whole log, or raise a violation."""

        def has_settled() -> bool:
            return self._has_converged() and (not all_connections or self._are_all_connected())

        if not self.run_until(has_settled, _SETTLE_S):
            raise Violation(problem)

    def _has_converged(self) -> bool:
        nodes = [member.node for member in self.serving if member.node is not None]
        leaders = [node for node in nodes if node.leading]
        if len(nodes) < len(self.serving) or len(leaders) != 1:
            return False
        leader = leaders[0]
        last_index = leader.log.entries[-1][1]
        voters = leader.configuration.voters
        return len(voters) == len(nodes) + len(self.lost) and all(
            node.member_id in voters
            and node.may_vote
            and node.leader_id == leader.member_id
            and node.core.applied_index == last_index
            for node in nodes
        )

    def _are_all_connected(self) -> bool:
        """Check that frames flow between all running members, and that they know it."""
        pairs = permutations(self.serving, 2)
        if not all(self.connections.is_working(source, target) for source, target in pairs):
            return False
        nodes = [member.node for member in self.serving if member.node is not None]
        member_ids = {node.member_id for node in nodes}
        return all(get_live_members(node) == member_ids for node in nodes)

    def _use(self, member: CatalogueMember, *kinds: str) -> None:
        """Require that one operation of each kind works through a member."""
        catalogue = member.open_catalogue()
        for kind in kinds:
            self._name_count += 1
            try:
                is_right = OPERATIONS[kind](catalogue, f"row-{self._name_count}")
            except HeroctlError as error:
                raise Violation(f"{kind} through {member.name} failed: {error}") from error
            if not is_right:
                raise Violation(f"{kind} through {member.name} had a wrong result")
            self.stats["operations"] += 1
        self.checks.check_step(self.running_members)

    # -- Time

    def wait(self, seconds: float) -> None:
        self.run_until(lambda: False, seconds)

    def run_until_done(self, future: Future[Any]) -> None:
        """Run until a call has ended, in steps as short as the network's delay."""
        end_s = self.now_s + _SETTLE_S
        while not future.done():
            if self.now_s > end_s:
                raise Violation("a call never ended")
            if any(map(self._is_busy, self._list_running())):
                self._advance(_HOP_S)
            else:
                self.step()

    def _is_busy(self, member: CatalogueMember) -> bool:
        is_due = member.next_iteration_s <= self.now_s + _HOP_S
        return is_due or self.connections.has_frames(member)

    def _list_running(self) -> list[CatalogueMember]:
        members = dict.fromkeys([*self.serving, *self._removed])
        return [member for member in members if member.generations is not None]

    def step(self) -> None:
        self._advance(_STEP_S)
        self.checks.check_step(self.running_members)

    def _advance(self, seconds: float) -> None:
        self.now_s += seconds
        for member in self._list_running():
            if self._is_busy(member):
                self._run_member(member)

    def _run_member(self, member: CatalogueMember) -> None:
        try:
            self._run_engine(member)
        except HeroctlError as error:
            if not (member in self._removed and isinstance(error, RecoveryError)):
                raise Violation(f"{member.name} stopped itself: {error!r}") from error
            member.stop()  # It has learned of its removal.

    def _run_engine(self, member: CatalogueMember) -> None:
        wait_s = _STEP_S
        if (node := member.node) is not None:
            self.connections.deliver_to(member)
            self._stale_reads.check(member)
            wait_s = node.run_iteration()
            node.proposals.notify_callers()
        member.next_iteration_s = self.now_s + wait_s
        if member.next_check_s <= self.now_s:
            is_starting = node is None or not node.may_vote
            member.next_check_s = self.now_s + (_STEP_S if is_starting else _RULE_CHECK_INTERVAL_S)
            member.running.apply_rules(self.now_s)
            self.connections.dial(member)
        self._stale_reads.check(member)
