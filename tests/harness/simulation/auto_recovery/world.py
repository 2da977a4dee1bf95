"""Simulate clusters with `cluster.recover` that lose their disks, and copies beside them.

These parts are real: the recovery procedure and its rules, the sign of life and its writer, the
generation rules of an empty node with its hellos, and the rules of confirmation. Raft, the content
of backups and the restore itself are imitated; real_nodes.py and deploys.py run those too.

The invariants are in checks.py. In addition, every wait must end when the operator follows its
hint, and a total loss without any other fault must end within two minutes without an operator.
"""

from __future__ import annotations

import hashlib
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import Any, Final, NoReturn
from unittest.mock import patch

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.node.auto_recovery import sign_destination, sign_writer
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.network.handshake import Hello, classify_peer

from ..invariants import Violation
from .buckets import Bucket, StoredState
from .checks import RecoveryChecks
from .disks import MemoryDirectory
from .machines import Cluster, Deployment, Machine, Process
from .signers import MemberSigner

STEP_S: Final = 2.5  # A hello is valid for three seconds.
_START_MS: Final = 1_795_003_200_000
_BACKUP_INTERVAL_S: Final = 60.0
_LEARNER_STEPS_MAX: Final = 6  # Unlimited bad luck would exceed any deadline for a recovery.
_SIZES: Final = (3, 3, 1, 3, 2, 3, 1, 5)

log: Final = logging.getLogger("simulation")


class RecoveryWorld:
    """The machines and buckets of one seed, and their clock.

    Attributes:
        kit: The newest key file.
        inject_fault: Called in every step. A history replaces it.
        signer: The member whose sign writer is running.
    """

    signer: MemberSigner

    def __init__(self, seed: int) -> None:
        self.rng = Random(f"{seed} recover")
        self.now_s = 0.0
        self.stats = Counter[str]()
        self.events: list[str] = []
        self.checks = RecoveryChecks(self)
        self.buckets: dict[str, Bucket] = {}
        self.clusters: dict[str, Cluster] = {}  # The key is the restore id.
        self.kit = [BackupKey(self.rng.randbytes(32))]
        self.has_large_state = False
        self.inject_fault: Callable[[], None] = lambda: None
        buckets = [self.add_bucket()]
        if (kind := self.rng.random()) < 0.3:
            buckets.append(self.add_bucket(is_write_only=kind < 0.1))
        size = _SIZES[seed % len(_SIZES)]
        addresses = [f"10.0.0.{number}:7101" for number in range(size)] if size > 1 else [""]
        self.deployments: list[Deployment] = []
        self.production = self.add_deployment("production", buckets, addresses)

    def monotonic_s(self) -> float:
        return self.now_s

    def time_ms(self) -> int:
        return _START_MS + int(self.now_s * 1000)

    def record(self, event: str) -> None:
        log.info("%g s: %s", self.now_s, event)
        self.events.append(event)

    def fail(self, violation: str) -> NoReturn:
        raise Violation(f"{violation}, after {self.now_s:g} s with {', '.join(self.events[-8:])}")

    def digest(self) -> str:
        """Return a hash of the whole history."""
        history = (self.now_s, self.events, sorted(self.clusters), sorted(self.stats.items()))
        return hashlib.sha256(repr(history).encode()).hexdigest()

    @contextmanager
    def connect_sign_writers(self) -> Iterator[None]:
        """Let the real sign writers store at this world's buckets, without threads."""
        with (
            patch.multiple(
                sign_destination,
                open_claim_storage=lambda storage: self.signer.open_storage(storage.name),
                Watchdog=SimpleNamespace(guard_each_request=lambda storage: storage),
                DaemonThreadPool=_InlinePool,
            ),
            patch.object(sign_writer, "DaemonThreadPool", _InlinePool),
        ):
            yield

    # -- Machines and buckets

    @property
    def processes(self) -> list[Process]:
        return [process for deployment in self.deployments for process in deployment.processes]

    def add_bucket(self, *, is_write_only: bool = False) -> Bucket:
        bucket = Bucket(f"bucket-{len(self.buckets)}", self, is_write_only=is_write_only)
        self.buckets[bucket.name] = bucket
        return bucket

    def repair_buckets(self) -> None:
        for bucket in self.buckets.values():
            bucket.is_down = False

    def add_deployment(self, name: str, buckets: list[Bucket], addresses: list[str]) -> Deployment:
        """Return new, stopped machines with empty disks and the newest key file."""
        deployment = Deployment(name, buckets, addresses)
        for number, address in enumerate(addresses):
            disk = MemoryDirectory(f"n{number}", self.rng)
            machine = Machine(deployment, f"n{number}", address, disk, list(self.kit))
            deployment.machines.append(machine)
        self.deployments.append(deployment)
        return deployment

    def start(self, machine: Machine) -> None:
        if machine.process is None and not machine.is_gone:
            machine.process = Process(self, machine)

    def start_all(self, deployment: Deployment) -> None:
        for machine in deployment.machines:
            self.start(machine)

    def stop(self, machine: Machine) -> None:
        """Stop a machine's process cleanly."""
        process = machine.process
        if process is not None and not process.is_empty:
            process.signer.close()
            self.stats["clean stops of members"] += 1
        machine.process = None

    def wipe(self, machine: Machine) -> None:
        """Stop a machine and give it an empty disk."""
        machine.process = None
        machine.disk = MemoryDirectory(machine.name, self.rng)

    # -- Clusters

    def add_cluster(self, founder: Process, header: Header) -> None:
        """Register a generation that a node has bootstrapped or restored."""
        if header.origin == "bootstrap":
            self.stats["new clusters"] += 1
            if founder.settings.recovers:
                self.checks.check_no_backups(founder, "has formed a new cluster")
        voters = {spec.address: member_id for member_id, spec in header.members.members.items()}
        first_backup_s = self.now_s + self.rng.choice((0, 5, 15))
        cluster = Cluster(header, voters, founder.keys[0], backup_due_s=first_backup_s)
        self.clusters[header.restore_id] = cluster
        self.record(f"{founder.machine.name} starts generation {header.generation}")

    def describe_state(self, cluster: Cluster) -> StoredState:
        header = cluster.header
        lineage = tuple((link.number, link.restore_id) for link in header.lineage)
        now_ms = self.time_ms()
        return StoredState(header.cluster_id, lineage, cluster.revision, now_ms, cluster.key.key_id)

    def _list_reachable_members(self, process: Process) -> list[Process]:
        if process.machine.is_isolated:
            return [process]
        return [
            other
            for other in process.machine.deployment.processes
            if not (other.is_empty or other.machine.is_isolated)
            and other.cluster is process.cluster
        ]

    def has_quorum(self, process: Process) -> bool:
        present = sum(member.is_voter for member in self._list_reachable_members(process))
        return 2 * present > len(process.cluster.voters)

    def is_serving(self, deployment: Deployment) -> bool:
        """Return whether all machines that still exist are voters of one confirmed cluster."""
        processes = deployment.processes
        if len(processes) < sum(not machine.is_gone for machine in deployment.machines):
            return False
        if not all(process.is_voter and process.generations.confirmed for process in processes):
            return False
        first = processes[0]
        return all(each.cluster is first.cluster for each in processes) and self.has_quorum(first)

    # -- Time

    def step(self) -> None:
        """Advance the time. A node that is restoring calls this too, until it is done."""
        self.now_s += STEP_S
        self.inject_fault()
        for deployment in self.deployments:
            self._exchange_hellos(deployment)
            self._advance_clusters(deployment)
        processes = self.processes
        self.rng.shuffle(processes)
        for process in processes:
            if process.is_running:
                process.step()
        self.checks.check_signs()

    def run_for(self, seconds: float) -> None:
        self.run_until(bool, seconds)

    def run_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Run until the condition holds or the time has passed, and return whether it holds."""
        end_s = self.now_s + seconds
        while not condition() and self.now_s < end_s:
            self.step()
        return bool(condition())

    def _build_hello(self, process: Process) -> Hello:
        has_quorum = process.is_voter and self.has_quorum(process)
        return replace(process.generations.build_hello(), has_quorum=has_quorum)

    def _exchange_hellos(self, deployment: Deployment) -> None:
        processes = deployment.processes
        # Confirmed members have nothing to learn from a hello.
        listeners = [each for each in processes if each.is_empty or not each.generations.confirmed]
        if not listeners:
            return
        hellos = {process: self._build_hello(process) for process in processes}
        for process in listeners:
            generations = process.generations
            for peer in deployment.machines:
                if peer is process.machine or peer.is_isolated or process.machine.is_isolated:
                    continue
                if peer.process is None or not _has_key_of(process, peer.process):
                    generations.neighbours.record_unreachable(
                        peer.address, refused=not peer.is_gone
                    )
                    continue
                remote = hellos[peer.process]
                relation = classify_peer(hellos[process], remote)
                generations.handle_hello(peer.address, remote, relation, self.now_s)

    def _advance_clusters(self, deployment: Deployment) -> None:
        """Let each cluster with a quorum add its new members, take a write and store backups."""
        members = [process for process in deployment.processes if not process.is_empty]
        leaders = {id(each.cluster): each for each in members if each.is_voter}
        for leader in filter(self.has_quorum, leaders.values()):
            cluster = leader.cluster
            cluster.revision += 1
            if self.now_s >= cluster.backup_due_s and leader.generations.confirmed:
                cluster.backup_due_s = self.now_s + _BACKUP_INTERVAL_S
                for bucket in leader.buckets:
                    bucket.store(self.describe_state(cluster))
            for member in self._list_reachable_members(leader):
                if member.is_voter:
                    continue
                member.learner_steps += 1
                if self.rng.random() < 0.7 or member.learner_steps >= _LEARNER_STEPS_MAX:
                    cluster.voters[member.machine.address] = member.disk.member_id

    def damage_latest_state(self) -> None:
        for bucket in self.production.buckets:
            for timeline, state in bucket.states.items():
                bucket.states[timeline] = replace(state, is_damaged=True)


def _has_key_of(process: Process, peer: Process) -> bool:
    """Return whether a node can prove the key of the peer's cluster."""
    return peer.is_empty or peer.cluster.key in process.keys


class _InlinePool(Executor):
    """A pool that runs each call immediately, and lets its errors propagate."""

    def __init__(self, *_: object) -> None:
        pass

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_result(function(*args, **kwargs))
        return future
