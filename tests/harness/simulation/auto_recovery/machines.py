"""The machines in the simulation of automatic recovery, and the processes that run on them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import (
    HeroctlError,
    Interrupted,
    ObjectMissing,
    RecoveryError,
    StorageUnavailable,
    WrongKey,
)
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations import markers
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.generations.rules import Hold
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.recovery.automatic.destinations import read_destination
from heroctl_core.recovery.automatic.observations import DestinationReading, LatestState
from heroctl_core.recovery.automatic.procedure import RecoveryProcedure
from heroctl_core.recovery.automatic.rules import PeerSurvey
from heroctl_core.recovery.facts import Claim, StoredEnds
from heroctl_core.recovery.planning.confirmation_rules import (
    RestoredTimeline,
    find_lowest_generation,
    find_objection,
    find_open_claims,
)

from .buckets import CLUSTER, OUTAGE_HINT, Bucket, StoredState
from .disks import MemoryDirectory, RestoreReceipt
from .signers import MemberSigner

if TYPE_CHECKING:
    from .world import RecoveryWorld

READ_INTERVAL_S: Final = 5.0
_CLAIM_WAIT_S: Final = 3.0
# Most states are small. A large one keeps its node busy while much else can happen.
_DOWNLOAD_S: Final = (0, 0, 0, 5, 20, 45)
_PREPARE_S: Final = (0, 0, 0, 5)


@dataclass(slots=True)
class Cluster:
    """One generation, as all of its members know it. Raft itself is not simulated."""

    header: Header
    voters: dict[str, str]  # The member id at each address.
    key: BackupKey
    revision: int = 0
    backup_due_s: float = 0.0


@dataclass(slots=True, eq=False)
class Deployment:
    """Machines that can reach each other, with the settings that they all start with."""

    name: str
    buckets: list[Bucket]
    addresses: list[str]
    recovers: bool = True
    machines: list[Machine] = field(default_factory=list)

    @property
    def processes(self) -> list[Process]:
        return [machine.process for machine in self.machines if machine.process is not None]

    @property
    def readable_buckets(self) -> list[Bucket]:
        return [bucket for bucket in self.buckets if not bucket.is_write_only]


@dataclass(slots=True, eq=False)
class Machine:
    """A disk, a key file with the newest key first, and the process if it runs."""

    deployment: Deployment
    name: str
    address: str
    disk: MemoryDirectory
    keys: list[BackupKey]
    process: Process | None = None
    is_gone: bool = False  # It cannot be started.
    is_isolated: bool = False
    failing_requests: set[tuple[str, str]] = field(default_factory=set)  # Bucket and operation.


class Process:
    """A node. It is the `EmptyNode` of the real procedure, and the host of the generation rules."""

    node = None

    def __init__(self, world: RecoveryWorld, machine: Machine) -> None:
        self._world = world
        self.machine = machine
        self.disk = machine.disk
        self.keys = list(machine.keys)
        deployment = machine.deployment
        self.buckets = list(deployment.buckets)
        peers = {each.name: each.address for each in deployment.machines if each is not machine}
        self.settings = RaftSettings(
            machine.name,
            CLUSTER,
            self.keys[0].key_id,
            listen=machine.address or None,
            peers=peers,
            expect=len(deployment.machines),
            recovers=deployment.recovers,
        )
        self.generations = GenerationActions(self, self.disk, self.settings, machine.address)
        self.generations.start_peer_check(world.now_s)
        self.started_s = world.now_s
        self.confirmed_s: float | None = None  # Since when it has been a confirmed member.
        self.learner_steps = 0  # How often a leader could have promoted it.
        self.is_busy = False  # Its recovery thread is in the middle of a restore.
        self._procedure = RecoveryProcedure(self, world, started_s=world.now_s)
        self._read_due_s = 0.0
        self._signs_read: dict[str, bytes] = {}
        self._claimed_s: float | None = None
        self.signer = MemberSigner(self, world)

    @property
    def is_running(self) -> bool:
        return self.machine.process is self

    @property
    def is_empty(self) -> bool:
        return self.disk.header is None

    @property
    def cluster(self) -> Cluster:
        assert self.disk.header is not None
        return self._world.clusters[self.disk.header.restore_id]

    @property
    def is_voter(self) -> bool:
        if self.is_empty:
            return False
        return self.cluster.voters.get(self.machine.address) == self.disk.member_id

    def step(self) -> None:
        """Do what the node's threads do in one step of the simulation."""
        world = self._world
        if not self.is_empty:
            self._step_member()
            return
        if not self.generations.is_restoring:
            self.generations.apply_rules(world.now_s)
        is_due = self.settings.recovers and world.now_s >= self._read_due_s
        if self.is_empty and is_due and not self.is_busy:
            self.is_busy = True
            try:
                self._procedure.advance()
            except Interrupted:
                world.stats["restores interrupted"] += 1
            self.is_busy = False
            self._read_due_s = world.now_s + READ_INTERVAL_S

    def _step_member(self) -> None:
        receipt = self.disk.receipt
        if not self.generations.confirmed and receipt is not None and receipt.others_destroyed:
            self._confirm_unattended(receipt.timeline)
        if self.generations.confirmed and self.is_voter and self.confirmed_s is None:
            self.confirmed_s = self._world.now_s
        if self.settings.recovers:
            self.signer.store_if_due()

    # -- The host of the generation rules

    def reopen(self) -> None:
        header = self.disk.header
        if header is not None and header.restore_id not in self._world.clusters:
            self._world.add_cluster(self, header)
        self.generations.start_peer_check(self._world.now_s)

    def close_generation(self) -> None:
        raise AssertionError("an empty node has no generation to close")

    def disconnect_all(self) -> None:
        pass

    def disconnect_member(self, member_id: str) -> None:
        pass

    # -- The `EmptyNode` of the recovery procedure

    def survey_peers(self) -> PeerSurvey:
        situation = self.generations.collect_rule_inputs(self._world.now_s)
        return PeerSurvey(situation, self.settings.peers)

    def read_destinations(self) -> list[DestinationReading]:
        readings = []
        for bucket in self.buckets:
            try:
                readings.append(read_destination(bucket.location, CLUSTER, self.keys))
            except HeroctlError as error:
                readings.append(DestinationReading(bucket.name, error=error))
        for reading in readings:
            if reading.sealed is not None:
                first = self._signs_read.setdefault(reading.name, reading.sealed)
                self.disk.has_seen_change |= first != reading.sealed
        return readings

    def list_claims(self) -> list[Claim]:
        return [claim for each in self.buckets for claim in each.list_for_confirmation().claims]

    def has_copy_marker(self) -> bool:
        return self.disk.read_marker(markers.COPY) is not None

    def set_copy_marker(self, *, is_set: bool) -> None:
        if is_set:
            self.disk.write_marker(markers.COPY, {})
        else:
            self.disk.clear_marker(markers.COPY)
            self.disk.has_seen_change = False
            self._signs_read.clear()

    def set_hold(self, hold: Hold | None) -> None:
        self.generations.set_hold(hold)

    def restore_latest(
        self, destinations: Sequence[str], approve: Callable[[LatestState], object]
    ) -> None:
        world = self._world
        buckets = [bucket for bucket in self.buckets if bucket.name in destinations]
        state = self.select_latest(buckets)
        claims = _list_open_claims(state, buckets)
        loss = ("a change segment is damaged",) if state.is_damaged else ()
        latest = LatestState(state.timeline, state.time_ms, loss, claims)
        self._stay_busy(_DOWNLOAD_S, buckets)
        approve(latest)
        self.generations.is_restoring = True
        try:
            self._stay_busy(_PREPARE_S, [])
            approve(latest)
            world.checks.check_automatic_restore(self, state)
            world.checks.check_lapsed_claims(self, claims)
            self.restore(state, buckets, others_destroyed=True)
        finally:
            if self.is_running:
                self.reopen()

    def _stay_busy(self, durations_s: Sequence[float], buckets: Sequence[Bucket]) -> None:
        world = self._world
        end_s = world.now_s + (world.rng.choice(durations_s) if world.has_large_state else 0)
        while world.now_s < end_s:
            world.step()
            if not (self.is_running and self.is_empty):
                raise Interrupted("the process has ended, or has joined a cluster")
            if any(bucket.is_down for bucket in buckets):
                raise StorageUnavailable("the download failed", hint=OUTAGE_HINT)

    # -- Restoring and confirming, with or without an operator

    def select_latest(self, buckets: Sequence[Bucket]) -> StoredState:
        """Return what `--latest` selects."""
        states = [state for bucket in buckets for state in bucket.states.values()]
        if not states:
            raise ObjectMissing("there is no snapshot")
        state = max(states, key=lambda each: each.position)
        if all(key.key_id != state.key_id for key in self.keys):
            raise WrongKey("the snapshot needs another key", hint="give the newest key file")
        return state

    def restore(
        self, state: StoredState, buckets: Sequence[Bucket], *, others_destroyed: bool
    ) -> None:
        """Start a new generation with this state."""
        ends = [end for bucket in buckets for end in bucket.list_ends()]
        generation = max(state.position[0], *(end.generation for end in ends), 0) + 1
        claims = _list_open_claims(state, buckets)
        # In this world, only an automatic restore declares the others destroyed.
        generation = max(generation, find_lowest_generation(claims, is_automatic=others_destroyed))
        lineage = (*state.lineage, (generation, self.disk.new_id()[:16]))
        spec = MemberSpec(self.machine.name, self.machine.address, voter=True)
        header = Header(
            state.cluster_id,
            CLUSTER,
            tuple(Generation(*link) for link in lineage),
            Configuration({self.disk.member_id: spec}),
            "restore",
            "2026-01-01T00:00:00Z",
        )
        seen = {end.timeline: end.revision for end in sorted(ends)}
        named = frozenset(claim.path for claim in claims)
        now_ms = self._world.time_ms()
        timeline = RestoredTimeline(
            CLUSTER,
            state.cluster_id,
            lineage,
            now_ms,
            seen,
            named,
            is_automatic_and_sole=others_destroyed and not self.settings.peers,
        )
        self.disk.make_current(header)
        self.disk.receipt = RestoreReceipt(timeline, others_destroyed)
        self.confirmed_s = None
        self.reopen()
        self.cluster.revision = state.revision

    def _confirm_unattended(self, timeline: RestoredTimeline) -> None:
        now_s = self._world.now_s
        if self._claimed_s is not None and now_s < self._claimed_s + _CLAIM_WAIT_S:
            return
        try:
            self._check_destinations(timeline, is_attended=False)
        except RecoveryError as error:
            self.generations.confirmation_note = f"Not confirmed: {error.message}; {error.hint}"
            self._claimed_s = None
            return
        if self._claimed_s is None:
            self._store_claim(timeline, is_automatic=timeline.is_automatic_and_sole)
            self._claimed_s = now_s
        else:
            markers.confirm_generation(self.disk, "the restore declared the others destroyed")

    def resume(self) -> None:
        """Do what `heroctl cluster resume --others-destroyed` does."""
        header = self.cluster.header
        lineage = tuple((link.number, link.restore_id) for link in header.lineage)
        # A member that has only joined knows neither the restore's listing nor its plan.
        timeline = RestoredTimeline(CLUSTER, header.cluster_id, lineage, self._world.time_ms(), {})
        if self.disk.receipt is not None:
            timeline = self.disk.receipt.timeline
        self._check_destinations(timeline, is_attended=True)
        self._store_claim(timeline, is_automatic=False)
        markers.confirm_generation(self.disk, "the other nodes were declared destroyed")

    def _check_destinations(self, timeline: RestoredTimeline, *, is_attended: bool) -> None:
        listings = [bucket.list_for_confirmation() for bucket in self.buckets]
        if objection := find_objection(timeline, listings, is_attended=is_attended):
            raise RecoveryError(objection.message, hint=objection.hint)

    def _store_claim(self, timeline: RestoredTimeline, *, is_automatic: bool) -> None:
        name = timeline.ancestry[-1]
        for bucket in self.buckets:
            if not bucket.is_down:
                bucket.claims.append(
                    Claim(name, timeline.generation, f"claims/{name}", bucket.name, is_automatic)
                )


def _list_open_claims(state: StoredState, buckets: Sequence[Bucket]) -> tuple[Claim, ...]:
    ends = tuple(end for bucket in buckets for end in bucket.list_ends())
    claims = tuple(claim for bucket in buckets for claim in bucket.claims)
    return find_open_claims(StoredEnds(ends, claims=claims), state.cluster_id, state.lineage)
