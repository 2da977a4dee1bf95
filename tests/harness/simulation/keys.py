"""Simulate two key changes under crashes, partitions and lost disks, with an intruder.

The handshakes, key caches, stages and Raft nodes are real; TLS is not simulated. The intruder has
each key that is being replaced. It dials the members, and fakes refusals when they dial.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.crypto.key_state import KeyStage
from heroctl_core.crypto.keys import BackupKey, combine_keys, list_key_ids
from heroctl_core.errors import NodeFault
from heroctl_core.node.keys.cache import load_key_state, read_key_cache
from heroctl_core.node.keys.change import find_unready_members
from heroctl_core.node.keys.follower import KeyFollower
from heroctl_core.node.keys.loading import NodeKeys, derive_proof_key
from heroctl_core.node.offline.state import read_cluster_id
from heroctl_core.raft.health.status import StatusSample, compute_staleness_s
from heroctl_core.raft.interface import RaftStatus
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.raft.network.handshake import Hello, Relation, classify_peer, may_adopt_key
from heroctl_core.services.backup_records.backup_records import to_json
from heroctl_core.services.backup_records.declarations import KEY_STATE
from heroctl_core.state.cluster_commands import PutBackupRecord
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.rows import BACKUPS

from ..in_memory.handshakes import open_end, shake_hands
from .generations import GenerationWorld
from .invariants import Violation
from .links import Links, _Link
from .member import CLUSTER, Member

_FIRST: Final = BackupKey(b"1" * 32)
_SECOND: Final = combine_keys(BackupKey(b"2" * 32), [_FIRST])
KITS: Final = (_FIRST, _SECOND, combine_keys(BackupKey(b"3" * 32), [_SECOND]))
_AGE: Final = {kit.key_id: number for number, kit in enumerate(KITS)}
_SETTLE_S: Final = 120.0


class KeyMember(Member):
    """A machine with a key file, which its process reads only when it starts."""

    world: KeyWorld

    def __init__(self, world: KeyWorld, name: str, directory: Path) -> None:
        super().__init__(world, name, directory)
        self.kit = KITS[0]
        self.refused_ids: set[str] = set()  # The keys that this disk has ever locked out.

    def boot(self) -> None:
        super().boot()
        self.keys = NodeKeys([self.kit], self.kit)
        self.keys.state = load_key_state(self.path, self.keys.chain, is_backup_key=True)
        self.redials: dict[str, str] = {}
        self.follower = KeyFollower(self.keys, self.open_directory, None, self.world)
        self.follower.attach(self)

    def wipe(self) -> None:
        super().wipe()
        self.refused_ids.clear()

    @property
    def machine(self) -> StateMachine:
        return StateMachine() if self.node is None else self.node.machine

    def status(self) -> RaftStatus:
        empty = StatusSample.without_node(self.world).value
        return replace(empty, last_contact_s=compute_staleness_s(self.node, self.world.now_s))

    def switch_keys(self, trust: PeerCredentials, key_id: str, voter_key_id: str) -> None:
        self.trust = trust
        self.running.switch_keys(key_id, voter_key_id)
        self.world.key_links.close_other_keys(self, key_id)


class KeyLinks(Links):
    """Connections that begin with the real handshake, and are redialed as the transport does."""

    def __init__(self, world: KeyWorld) -> None:
        super().__init__(world)
        self._proven: dict[tuple[str, str], set[str]] = {}

    def close_other_keys(self, member: Member, key_id: str) -> None:
        for way in [w for w in self._links if member.name in w and self._proven[w] != {key_id}]:
            self._close_link(way)

    def _exchange_hellos(self, source: Member, target: Member) -> None:
        assert isinstance(source, KeyMember) and isinstance(target, KeyMember)
        world = self._world
        local = source.running.build_hello()
        trust = source.trust
        if is_redial := (key_id := source.redials.pop(target.name, "")) in trust.alternatives:
            local = replace(local, key_id=key_id)
            trust = trust.alternatives[key_id]
        elif not world.faults_stopped and world.rng.random() < 0.05 and trust.newer_ids:
            world.stats["faked refusals"] += 1
            source.redials[target.name] = trust.newer_ids[0]
            return
        remote = target.running.build_hello()
        dialed, accepted = shake_hands(
            open_end(local, trust, dialed=True, is_redial=is_redial),
            open_end(remote, target.trust, dialed=False),
        )
        if dialed.hello is None or accepted.hello is None:
            if not is_redial:
                source.redials[target.name] = remote.key_id
            return
        incoming = target.running.handle_hello(
            None, accepted.hello, classify_peer(remote, accepted.hello), world.now_s
        )
        judgement = classify_peer(local, dialed.hello)
        if is_redial:
            if may_adopt_key(local, dialed.hello, judgement):
                world.stats["keys adopted from a peer"] += 1
                source.follower.adopt(key_id, target.address)
            return
        outgoing = source.running.handle_hello(target.address, dialed.hello, judgement, world.now_s)
        if incoming.relation is outgoing.relation is Relation.PEER and source.node is not None:
            self._links[source.name, target.name] = _Link(local.member_id, remote.member_id)
            self._proven[source.name, target.name] = {local.key_id, remote.key_id}
            source.node.set_connected(remote.member_id, connected=True)


@dataclass(slots=True)
class KeyWorld(GenerationWorld):
    """Three machines and an operator who changes the key twice."""

    key_links: KeyLinks = field(init=False)
    machines: list[KeyMember] = field(init=False)
    _kit: int = 1  # The kit that the operator is rolling out.
    _announced: int = 0  # The newest kit for which "in use" was proposed.

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        self.links = self.key_links = KeyLinks(self)
        self.machines = [KeyMember(self, n, self.directory / n) for n in ("n1", "n2", "n3")]
        self.members = {machine.name: machine for machine in self.machines}

    @property
    def _running(self) -> list[KeyMember]:
        return [machine for machine in self.machines if machine.generations is not None]

    def run(self, seconds: float = 40.0) -> None:
        """Change keys under faults, then heal them and check that the last change completes."""
        self.faults_stopped = True
        for machine in self.machines:
            self.boot(machine)
        self.run_until(lambda: self.checks.has_converged(self.machines), 15.0)
        self.faults_stopped, end_s = False, self.now_s + seconds
        while self.now_s < end_s:
            self._maybe_inject_fault()
            self._operate()
            self.step()
        self.faults_stopped = True
        self.links.heal()
        if not self.run_until(self._repair_and_operate, _SETTLE_S):
            states = [machine.keys.state for machine in self.machines]
            raise Violation(f"the key change did not complete: {states}")
        self.checks.check_end(self.machines)

    def _repair_and_operate(self) -> bool:
        for machine in self.machines:
            if machine.generations is None:
                self.boot(machine)
        self._operate()
        stages = {machine.keys.state.get_stage(KITS[-1].key_id) for machine in self.machines}
        return stages == {KeyStage.DONE} and self.checks.has_converged(self.machines)

    def _maybe_inject_fault(self) -> None:
        chance = self.rng.random()
        machine = self.rng.choice(self.machines)
        if chance < 0.008 and machine.generations is not None:
            self.stats[f"crashes at {machine.keys.state.get_stage(KITS[self._kit].key_id)}"] += 1
            machine.stop()
        elif chance < 0.1 and machine.generations is None:
            self.boot(machine)
        elif 0.1 < chance < 0.104:
            self.links.isolate_random_member()
        elif 0.11 < chance < 0.14:
            self.links.heal()
        elif 0.15 < chance < 0.154 and self.checks.has_converged(self.machines):
            self.stats["lost disks"] += 1
            machine.wipe()

    def _operate(self) -> None:
        machine = self.rng.choice(self.machines)
        kit = KITS[self._kit]
        if self.rng.random() > 0.08:
            return
        if machine.kit != kit:
            if read_key_cache(machine.path) is None and read_cluster_id(machine.path) is not None:
                return  # `heroctl key install` refuses until the node has recorded its key.
            self.stats["installs"] += 1
            machine.kit = kit
            machine.stop()
            self.boot(machine)
        elif machine.node is not None and machine.node.leading:
            self._finish(machine, kit)

    def _finish(self, machine: KeyMember, kit: BackupKey) -> None:
        """Take one step of `heroctl key finish`."""
        node = machine.node
        state = machine.keys.get_latest_state()
        assert node is not None
        if not node.leadership.has_applied_all_committed() or not node.has_quorum():
            return
        stage = state.get_stage(kit.key_id)
        if stage is KeyStage.DONE:
            self._kit = min(self._kit + 1, len(KITS) - 1)
            return
        hellos = machine.running.list_connected_peers()
        if find_unready_members(node.list_members(), hellos, kit.key_id, stage):
            self.stats["waits for a member"] += 1
            return
        self._announced, row = self._kit, node.machine.get(BACKUPS, KEY_STATE.name)
        record = pack_canonical(to_json(state.with_next_stage(machine.keys.chain)))
        command = PutBackupRecord(KEY_STATE.name, record, unpack(row)["revision"] if row else 0)
        request_id = self.rng.getrandbits(128).to_bytes(16)
        node.propose(
            encode(Envelope(request_id, self.time_ms(), "sim", "sim", command)), request_id
        )
        self.stats[f"steps from {stage}"] += 1

    def _run_iteration(self, member: Member) -> None:
        assert isinstance(member, KeyMember)
        if member.next_check_s <= self.now_s:
            try:
                member.follower.refresh()
            except NodeFault as error:
                raise Violation(f"{member.name} stopped itself: {error!r}") from error
            self._check_keys(member)
        GenerationWorld._run_iteration(self, member)

    def _check_keys(self, member: KeyMember) -> None:
        state = member.keys.state
        record = KEY_STATE.read_state(member.machine)
        if member.node is None:
            return
        if _AGE[state.presented] > self._announced:
            raise Violation(f"{member.name} presents a key that is only installed")
        if record is not None and member.keys.find_backup_key_id() in record.retired:
            raise Violation(f"{member.name} would encrypt a backup with a retired key")
        if not state.is_tentative:
            earlier = list_key_ids([KITS[_AGE[state.presented]]])[1:]
            member.refused_ids.update(each for each in earlier if each != state.also_accepted)
        if self.rng.random() < 0.1:
            self._intrude(member)

    def _intrude(self, member: KeyMember) -> None:
        for key in (KITS[_AGE[key_id]] for key_id in sorted(member.refused_ids)):
            hello = Hello(CLUSTER, "", (), "intruder", "", "intruder", "", key.key_id, 0)
            _, accepted = shake_hands(
                open_end(hello, PeerCredentials(derive_proof_key(key)), dialed=True),
                open_end(member.running.build_hello(), member.trust, dialed=False),
            )
            if accepted.hello is not None:
                raise Violation(f"{member.name} accepts the retired key {key.key_id}")
            self.stats["intrusions refused"] += 1
