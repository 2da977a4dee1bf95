"""Simulate rolling deploys that discard the disks of a cluster with `cluster.recover`.

The data directories, Raft nodes and generation rules are real. Processes are killed at every disk
step of becoming empty. The restore that follows is imitated; auto_recovery/ simulates its rules.
Besides Raft's safety, the invariants are:

1. A node that has voted, has acknowledged an entry or is a voter never becomes empty again.
2. A data directory opens after a crash at any step.
3. Without a quorum, each node that has received nothing becomes empty, stays so, and names the
   missing quorum. It could otherwise never restore the backups.
4. A deploy that waits for readiness loses no write, and no node abandons its join.
5. A new disk replaces its lost member although the leader keeps changing.
6. A node that was given a member's name by mistake does not replace it, whatever elections happen
   while that member restarts.

The deploys also meet partitions, and every deploy must end. A simulated crash loses no unsynced
change to a directory.
"""

from __future__ import annotations

import itertools
import math
import random
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, cast
from unittest.mock import patch

from heroctl_core.errors import Damaged
from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.health.status import StatusSample, sample_status
from heroctl_core.raft.network import frame_types
from heroctl_core.recovery.automatic.rules import PeerSurvey, find_existing_cluster
from heroctl_core.server.status import Status

from ..injectors.crash_disk import PowerCut
from .generation_operator import Operator
from .generations import GenerationWorld
from .invariants import Violation
from .links import Links
from .member import CLUSTER, HookedDataDirectory, Member

_DEPLOYS: Final = 2
_GAPS_S: Final = (0.0, 0.3, 1.0, 3.0, 6.0, 13.0)
_ABANDON_S: Final = 12.0
_SETTLE_S: Final = 60.0
_STABLE_S: Final = 4.0
# Each leader is deposed after a third of the wait for a missing member. One of N - 1 possible
# leaders has then waited long enough after 3 * (N - 1) terms. The join itself takes some more.
_TERMS_PER_WAIT: Final = 3
_TERMS_PER_JOIN: Final = 6
_RESTARTS: Final = 4


class _RecoveringMember(Member):
    """A machine with `recover`. `promise` says why a cluster may rely on its present disk."""

    world: JoinWorld
    kept_entries = 0

    def __init__(self, world: JoinWorld, name: str, directory: Path, timing: Timing) -> None:
        super().__init__(world, name, directory)
        self.timing = timing
        self.promise: str | None = None
        self.node_name = name

    def build_settings(self) -> RaftSettings:
        settings = super().build_settings()
        expect = len(self.world.members)
        return replace(settings, node_name=self.node_name, expect=expect, recovers=True)

    def wipe(self) -> None:
        super().wipe()
        self.promise = None

    def lock_directory(self) -> HookedDataDirectory:
        try:
            directory = super().lock_directory()
        except Damaged as error:
            raise Violation(f"{self.name} cannot start again: {error}") from error
        vars(directory)["discard_empty_generation"] = partial(self._become_empty, directory)
        return directory

    def _become_empty(self, directory: DataDirectory) -> None:
        if self.promise is not None:
            raise Violation(f"{self.name} becomes empty although it {self.promise}")
        world = self.world
        world.stats["joins abandoned"] += 1
        steps = itertools.count(1)

        def maybe_crash(_fd: int = 0) -> None:
            step = next(steps)
            if not world.faults_stopped and world.rng.random() < 0.15:
                world.stats[f"crashes at step {step} of becoming empty"] += 1
                raise PowerCut

        with patch("os.fsync", maybe_crash):  # A sync follows each change to the directory.
            DataDirectory.discard_empty_generation(directory)
        maybe_crash()

    def is_ready(self) -> bool:
        """Return the result of the readiness probe."""
        first = StatusSample.without_node(self.world)
        sample = sample_status(
            first, self.running, self.world, problems=(), has_ended=False, peers_cut_off=0
        )
        return Status(CLUSTER, self.name, sample.value, revision=0, epoch=0).is_ready

    def describe_hold(self) -> str:
        situation = self.running.collect_rule_inputs(self.world.now_s)
        hold = find_existing_cluster(PeerSurvey(situation, self.running.settings.peers), math.inf)
        return "" if hold is None else hold.reason


class _ObservedLinks(Links):
    """Connections that record each node's votes and acknowledgements from its frames."""

    def send(self, member: Member, target_id: str, frame: list[object]) -> None:
        assert isinstance(member, _RecoveringMember)
        match frame:
            case [frame_types.VOTE | frame_types.REQUEST_VOTE, *_]:
                member.promise = "has voted"
            case [frame_types.APPEND_RESPONSE, _, _, int(next_index), True] if next_index > 2:
                member.promise = "has acknowledged an entry"
        super().send(member, target_id, frame)


@dataclass
class JoinWorld(GenerationWorld):
    """Three or five machines whose disks are replaced one after another."""

    _has_backups: bool = False

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        self.operator = Operator(self)
        self.links = _ObservedLinks(self)
        # The longer wait for a replaced member exceeds the timeout of a join, as the real one does.
        timing = Timing(1.0, missing_timeouts=self.rng.choice((3, 3, 12)))
        for number in range(5 if self.seed % 4 == 3 else 3):
            name = f"n{number}"
            self.members[name] = _RecoveringMember(self, name, self.directory / name, timing)

    @property
    def _machines(self) -> list[_RecoveringMember]:
        return cast("list[_RecoveringMember]", list(self.members.values()))

    def run(self, seconds: float = 0.0) -> None:
        """Found a cluster and deploy it several times, restoring it whenever it is lost."""
        self._found_cluster()
        for _ in range(_DEPLOYS):
            self.operator.save()
            for member in self._machines:
                if member.node is not None and self.rng.random() < 0.3:
                    member.node.begin_dump()
            order = self.rng.sample(self._machines, len(self._machines))
            if (kind := self.rng.random()) < 0.15:
                self._deploy_with_probe(order)
                continue
            self.faults_stopped = False
            if kind < 0.5:
                self._end_cluster_during_join(*order)
            else:
                self._deploy_without_probe(order)
            self._recover()
        if self.seed % 3 == 0:
            self._replace_disk_during_elections(self.rng.choice(self._machines))
            self._restart_beside_namesake(self.rng.choice(self._machines))

    # -- Episodes

    def _found_cluster(self) -> None:
        """Start the founders, and possibly cut the first one that votes off from the others."""
        self.faults_stopped = True
        self._start_all()
        if self.rng.random() < 0.3:
            self.stats["founders restarted while empty"] += 1
            self.run_until(lambda: any(m.node for m in self._machines), _SETTLE_S)
            self._has_backups = True  # The restarted founders hold.
            for member in self._machines:
                member.stop()
            self._start_all()
        if self.rng.random() < 0.2:
            self.stats["first elections interrupted"] += 1
            self.run_until(lambda: any(m.promise == "has voted" for m in self._machines), _SETTLE_S)
            self.links.cut.update(itertools.permutations(self.members, 2))
            self._wait(_ABANDON_S)
            self.links.heal()
        self._require_convergence("the cluster did not form")
        self._has_backups = True

    def _deploy_with_probe(self, order: list[_RecoveringMember]) -> None:
        self.stats["deploys with a probe"] += 1
        self.checks.writes = [w for w in self.checks.writes if w.lineage == order[0].lineage]
        abandoned = self.stats["joins abandoned"]
        for member in order:
            self._replace_disk(member)
            if not self.run_until(member.is_ready, _SETTLE_S):
                raise Violation(f"{member.name} did not become ready")
        self._require_convergence("a deploy with a probe did not end")
        self.checks.check_end(order)
        if self.stats["joins abandoned"] > abandoned:
            raise Violation("a node abandoned its join of a healthy cluster")

    def _deploy_without_probe(self, order: list[_RecoveringMember]) -> None:
        """Replace the disks at a fixed pace. The deploy may stop before the last one."""
        self.stats["deploys without a probe"] += 1
        gap_s = self.rng.choice(_GAPS_S)
        for member in order[self.rng.choice((0, 0, 1)) :]:
            self._replace_disk(member)
            self._wait(gap_s * self.rng.uniform(0.7, 1.3))

    def _end_cluster_during_join(
        self, joiner: _RecoveringMember, *others: _RecoveringMember
    ) -> None:
        """Lose or stop the others between the leader's first message and the promotion."""
        self.stats["clusters ended during a join"] += 1
        self._replace_disk(joiner)
        self.run_until(lambda: joiner.node is not None and joiner.node.leader_id, _SETTLE_S)
        self.run_until(lambda: joiner.promise, self.rng.uniform(0.0, 1.0))
        if self.rng.random() < 0.3:
            self.links.cut.update(itertools.permutations(self.members, 2))
            return
        for member in others:
            self._replace_disk(member)

    def _replace_disk_during_elections(self, joiner: _RecoveringMember) -> None:
        self.stats["joins during elections"] += 1
        self._replace_disk(joiner)
        for _ in range(_TERMS_PER_WAIT * (len(self.members) - 1) + _TERMS_PER_JOIN):
            self._depose_leader(after_s=joiner.timing.missing_s / _TERMS_PER_WAIT)
            if (
                joiner.node is not None
                and joiner.node.member_id in joiner.node.configuration.voters
            ):
                break
        else:
            raise Violation("elections keep a lost member in the cluster")
        self._require_convergence("a join during elections did not end")

    def _restart_beside_namesake(self, member: _RecoveringMember) -> None:
        """Restart `member` briefly, but for longer in total than a missing one may be silent."""
        self.stats["restarts beside a namesake"] += 1
        machines = self._machines
        namesake = _RecoveringMember(self, "spare", self.directory / "spare", member.timing)
        namesake.node_name = member.name
        self.members[namesake.name] = namesake
        self.boot(namesake)
        member_id = member.open_directory.member_id
        for _ in range(_RESTARTS):
            member.stop()
            self._wait(member.timing.missing_s / 2)
            if any(member_id in m.node.configuration.removed for m in machines if m.node):
                raise Violation("a live member was replaced by its namesake")
            self.boot(member)
            if not self.run_until(partial(self.checks.has_converged, machines), _SETTLE_S):
                raise Violation("a member did not return beside its namesake")
            self._depose_leader(after_s=1.0)

    def _depose_leader(self, after_s: float) -> None:
        """Let the next leader work for a while, and then cut it off until it steps down."""
        if not self.run_until(self._find_leader, _SETTLE_S):
            raise Violation("no leader was elected")
        self._wait(after_s)
        if (leader := self._find_leader()) is None:
            return
        self.stats["leaders deposed"] += 1
        self.links.cut.update((name, leader.name) for name in self.members)
        self.links.cut.update((leader.name, name) for name in self.members)
        self.run_until(lambda: self._find_leader() is not leader, _SETTLE_S)
        self.links.heal()

    def _find_leader(self) -> _RecoveringMember | None:
        return next((m for m in self._machines if m.node is not None and m.node.leading), None)

    def _recover(self) -> None:
        """End the faults, and require a working cluster or nodes that can restore the backups."""
        self.run_until(self._has_converged, _ABANDON_S)
        self.faults_stopped = True
        self.links.heal()
        self._start_all()
        if not self.run_until(self._has_settled, _SETTLE_S):
            raise Violation("a node without a state is still joining a cluster that has no quorum")
        if self._has_converged():
            self.stats["clusters that kept their quorum"] += 1
            return
        if survivors := [member for member in self._machines if member.node is not None]:
            self.stats["survivors that need an operator"] += 1
            if not all("has no quorum" in m.describe_hold() for m in self._machines if not m.node):
                raise Violation("a hold does not name the missing quorum")
        for member in survivors:
            self._replace_disk(member)
        restorer = self.rng.choice(self._machines)
        self.operator.restore(restorer)
        self._require_convergence("the empty nodes did not join the restored one")

    def _has_settled(self) -> bool:
        """Check whether the cluster serves, or is lost and remains so for a while."""
        if self._has_converged():
            return True
        return self._is_lost() and not self.run_until(lambda: not self._is_lost(), _STABLE_S)

    def _is_lost(self) -> bool:
        nodes = [member.node for member in self._machines if member.node is not None]
        return all(node.log.last_index > 1 and not node.has_quorum() for node in nodes)

    def _has_converged(self) -> bool:
        return self.checks.has_converged(self._machines)

    def _require_convergence(self, problem: str) -> None:
        if not self.run_until(self._has_converged, _SETTLE_S):
            raise Violation(problem)

    # -- Machines and time

    def _replace_disk(self, member: Member) -> None:
        self.stats["disks lost"] += 1
        member.wipe()
        self.boot(member)

    def _start_all(self) -> None:
        for member in self._machines:
            if member.generations is None:
                self.boot(member)

    def _wait(self, seconds: float) -> None:
        self.run_until(bool, seconds)

    def _maybe_inject_fault(self) -> None:
        chance = self.rng.random()
        if chance < 0.003 and self.running_members:
            self.stats["crashes"] += 1
            self.rng.choice(self.running_members).stop()
        elif chance < 0.005:
            self.links.isolate_random_member()
        elif chance < 0.01:
            self.links.heal()
        elif chance < 0.06:
            self._start_all()

    def step(self) -> None:
        if not self.faults_stopped:
            self._maybe_inject_fault()
        super().step()
        leaders = [m.node for m in self._machines if m.node is not None and m.node.leading]
        voters = {voter for leader in leaders for voter in leader.configuration.voters}
        for member in self._machines:
            if member.node is not None and member.node.member_id in voters:
                member.promise = member.promise or "is a voter"
            if not self._has_backups:
                member.running.set_hold(None)
