"""The simulated operator, who saves and restores snapshots and resolves conflicts.

Restores use the real restore plan, which refuses while a reachable peer is serving. Afterwards the
operator follows the advice in the status: `resume`, or `yield` if a conflicting generation
responds.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from heroctl_core.errors import RecoveryError
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations import markers, operator_decisions, rules
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.raft.network.handshake import Hello, Lineage, Relation
from heroctl_core.recovery.facts import ArchiveFacts, ProbedPeer, RestoreOptions, TargetFacts
from heroctl_core.recovery.planning.plan import RestorePlan, make_plan
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.machine import DumpState

from .invariants import Violation
from .member import CLUSTER, Member

if TYPE_CHECKING:
    from .generations import GenerationWorld

_ROUNDS = 8
_SELF_RECOVERY_S = 10.0  # The operator gives the cluster this long to converge by itself.


class _Archive(NamedTuple):
    lineage: Lineage
    state: DumpState
    raft_index: int
    cluster_id: str


class Operator:
    """The manual actions that an operator takes in one simulation."""

    def __init__(self, world: GenerationWorld) -> None:
        self._world = world
        self._archives: list[_Archive] = []

    def save(self) -> None:
        """Save a snapshot through each leader that has a quorum."""
        for member in self._world.running_members:
            node = member.node
            directory = member.directory
            if node is None or not node.leading or not node.has_quorum() or directory is None:
                continue
            header = directory.header
            assert header is not None
            lineage = tuple((g.number, g.restore_id) for g in header.lineage)
            index = node.core.applied_index
            self._archives.append(_Archive(lineage, node.machine.dump(), index, header.cluster_id))
            self._world.stats["snapshots"] += 1

    def restore(self, member: Member) -> None:
        """Stop a machine, force a restore on it, and start it again.

        Sometimes its disk is lost first. The restore is refused while a reachable peer is serving.
        """
        world = self._world
        if not self._archives:
            return
        archive = world.rng.choice(self._archives[-3:])
        empty = world.rng.random() < 0.15 and not world.stats["disks lost"]
        member.stop()
        if self._plan_restore(member, archive).refusals:
            world.stats["restores refused"] += 1
        else:
            if empty:
                world.stats["disks lost"] += 1
                member.wipe()
                world.checks.record_disk_loss(world.members.values())
            plan = self._plan_restore(member, archive)
            member.put_generation(_build_header(member, plan), archive.state)
            world.stats["restores"] += 1
        world.boot(member)

    def _plan_restore(self, member: Member, archive: _Archive) -> RestorePlan:
        world = self._world
        head = ManifestHeader(
            CLUSTER, archive.cluster_id, archive.lineage, 1, 1, archive.raft_index, 1,
            world.time_ms(), world.time_ms(), "n", stale=False,
        )  # fmt: skip
        return make_plan(
            ArchiveFacts("archive", "0" * 64, 1, head, encrypted=True, counts={}),
            _read_target_facts(member),
            self._probe_peers(member),
            RestoreOptions(force_bootstrap=True),
            restore_id=world.new_id()[:16],
            now_ms=world.time_ms(),
        )

    def _probe_peers(self, member: Member) -> list[ProbedPeer]:
        """Return the peers that respond to a probe from `member`."""
        world = self._world
        peers = []
        for other in world.running_members:
            directions = {(member.name, other.name), (other.name, member.name)}
            if (
                other is not member
                and not directions & world.links.cut
                and other.generations is not None
            ):
                hello = other.generations.build_hello()
                if hello.cluster_id:
                    peers.append(
                        ProbedPeer(other.address, other.name, hello.cluster_id, hello.has_quorum,
                             hello.lineage)
                    )  # fmt: skip
        return peers

    # -- The end of a run

    def drive_to_convergence(self, seconds: float) -> None:
        """Wait until all members serve one generation, resolving conflicts where necessary.

        Raise Violation if the cluster does not converge although nothing is left to decide.
        """
        world = self._world
        for _ in range(_ROUNDS):
            if world.run_until(
                lambda: world.checks.has_converged(world.running_members), _SELF_RECOVERY_S
            ):
                return
            if not self._list_conflicted() and world.run_until(
                lambda: world.checks.has_converged(world.running_members), seconds
            ):
                return
            world.checks.decided = True
            if not self._resolve_one_conflict():
                break
            world.stats["decisions of an operator"] += 1
        summary = "; ".join(_describe_member(member) for member in world.running_members)
        raise Violation(f"the generations did not converge: {summary}")

    def _list_conflicted(self) -> list[GenerationActions]:
        running = [m.generations for m in self._world.running_members if m.generations is not None]
        return [s for s in running if s.contested is not None or s.was_contested]

    def _resolve_one_conflict(self) -> bool:
        """Make one decision that the nodes' status calls for. Return whether there was one."""
        world = self._world
        for generations in self._list_conflicted():
            try:
                operator_decisions.resume_generation(
                    generations, world.now_s, others_destroyed=world.rng.random() < 0.5
                )
            except RecoveryError:
                rival = rules.find_conflicting_node(generations.collect_rule_inputs(world.now_s))
                assert rival is not None
                operator_decisions.yield_to_generation(
                    generations, world.now_s, rival.lineage[-1][1]
                )
            return True
        # Members with a quorum come last, or one of them would be moved back and forth forever.
        for member in sorted(world.running_members, key=_has_quorum):
            generations = member.running
            if member.directory is not None and markers.read_departure_record(member.directory):
                hosts = [
                    h
                    for h in self._list_recent_hellos(generations, Relation.HOST)
                    if not h.suspended
                ]
                if hosts:
                    operator_decisions.yield_to_generation(
                        generations, world.now_s, hosts[0].lineage[-1][1]
                    )
                    return True
            if forks := self._list_recent_hellos(generations, Relation.FORK):
                operator_decisions.yield_to_generation(
                    generations, world.now_s, forks[0].lineage[-1][1]
                )
                return True
        return self._restore_if_no_leader()

    def _list_recent_hellos(
        self, generations: GenerationActions, relation: Relation
    ) -> list[Hello]:
        """Return the recent hellos with this relation; a node refuses to yield to others."""
        seen = generations.neighbours.list_observations(self._world.now_s)
        return [m.hello for m in seen if m.relation is relation and m.age_s <= rules.HELLO_VALID_S]

    def _restore_if_no_leader(self) -> bool:
        """Run the restore that the status advises if no node serves. Return whether it ran."""
        up = self._world.running_members
        if any(m.node is not None and m.node.leading and m.node.has_quorum() for m in up):
            return False
        self.restore(max(up, key=lambda m: len(m.lineage)))
        return True


def _has_quorum(member: Member) -> bool:
    return member.node is not None and member.node.has_quorum()


def _read_target_facts(member: Member) -> TargetFacts:
    """Read the facts of a stopped data directory, as recovery/applying/offline_target.py does."""
    directory = member.lock_directory()
    try:
        header = directory.header
        if header is None:
            return TargetFacts(member.name, directory.member_id, CLUSTER)
        fenced = member.newest_configuration(header)
        voters = Configuration({m: s for m, s in fenced.members.items() if s.voter})
        last = member.get_disk(header).log.entries[-1]
        known = (voters, last[2], last[1])
        if not markers.is_confirmed(directory):
            known = (header.parent, header.known_term, header.known_index)
        return TargetFacts(
            member.name,
            directory.member_id,
            CLUSTER,
            cluster_id=header.cluster_id,
            lineage=tuple((g.number, g.restore_id) for g in header.lineage),
            members=fenced,
            fence=known[0],
            known_term=known[1],
            known_index=known[2],
        )
    finally:
        directory.close()


def _build_header(member: Member, plan: RestorePlan) -> Header:
    directory = member.lock_directory()
    directory.close()
    spec = MemberSpec(member.name, member.address, voter=True)
    return Header(
        cluster_id=plan.cluster_id,
        cluster_name=CLUSTER,
        lineage=tuple(Generation(number, restore_id) for number, restore_id in plan.lineage),
        members=Configuration({directory.member_id: spec}),
        origin="restore",
        created_at="2026-01-01T00:00:00Z",
        parent=plan.parent,
        known_term=plan.present.known_term if plan.parent.members else 0,
        known_index=plan.present.known_index if plan.parent.members else 0,
    )


def _describe_member(member: Member) -> str:
    generations = member.generations
    node = member.node
    assert generations is not None
    role = "empty" if node is None else node.suspended or ("votes" if node.may_vote else "asks")
    links = "/".join(restore_id[:4] for restore_id in member.lineage)
    return f"{member.name} {links} {role} {list(generations.warnings)}"
