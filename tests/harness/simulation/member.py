"""A machine in the simulation of generations, with a real data directory.

The member id, generation header and marker files are real files. Each generation has its own log
and Raft snapshots in memory, which are kept when the generation is retired.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from heroctl_core.errors import NodeFault
from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.consensus.node import ENTRIES_KEPT_AFTER_COMPACTION, RaftNode
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.log.entries import MEMBERSHIP
from heroctl_core.raft.members.membership import Configuration
from heroctl_core.state.machine import DumpState, StateMachine

from ..in_memory.memory_log import MemoryLog
from ..injectors.crash_disk import PowerCut
from .disk import DumpDisk, SimulatedDumps
from .machine import load_dump

if TYPE_CHECKING:
    from .generations import GenerationWorld

CLUSTER: Final = "sim"


@dataclass(slots=True)
class Disk:
    """The log and Raft snapshots of one generation, which survive process restarts."""

    log: MemoryLog
    dumps: DumpDisk = field(default_factory=DumpDisk)


class HookedDataDirectory(DataDirectory):
    """A data directory without a log that calls `step` around each durable change.

    `step` may raise PowerCut.
    """

    step: Callable[[], None] = staticmethod(lambda: None)
    retire_generation: Callable[[str], None] = staticmethod(lambda _: None)

    def write_marker(self, name: str, value: Any) -> None:
        self.step()
        super().write_marker(name, value)
        self.step()

    def make_current(self, header: Header) -> None:
        self.step()
        super().make_current(header)
        self.step()

    def _create_generation(self, header: Header) -> None:
        directory = self.generations / header.directory_name
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        self.retire_generation(header.directory_name)
        self.write_header(directory, header)
        self.make_current(header)

    def _reset_to_empty_node(self) -> None:
        self.step()
        super()._reset_to_empty_node()
        self.step()


class Member:
    """One machine, implementing actions.Host.

    `node` and `generations` exist only while its process runs.
    """

    timing = Timing(1.0)
    kept_entries = ENTRIES_KEPT_AFTER_COMPACTION

    def __init__(self, world: GenerationWorld, name: str, directory: Path) -> None:
        self.world = world
        self.name = name
        self.address = f"{name}:1"
        self.path = directory
        self.disks: dict[str, Disk] = {}  # By the name of the generation's directory.
        self.directory: HookedDataDirectory | None = None
        self.generations: GenerationActions | None = None
        self.running_node: RaftNode | None = None
        self.next_dial_s: dict[str, float] = {}
        self.next_check_s = 0.0

    # -- The host interface that GenerationActions uses

    @property
    def node(self) -> RaftNode | None:
        return self.running_node

    def close_generation(self) -> None:
        if self.running_node is not None:
            self.world.forget(self.running_node)
            self.running_node.stop(lambda: NodeFault("the generation was closed"))
            self.running_node = None
            if self.directory is not None:
                self.directory.step()

    def reopen(self) -> None:
        self.close_generation()
        directory = self.open_directory
        generations = self.generations
        directory.reload()
        if directory.header is not None:
            self.running_node = self._open_node(directory, directory.header)
        self.disconnect_all()
        if generations is not None:
            generations.start_peer_check(self.world.now_s)

    def disconnect_all(self) -> None:
        self.world.links.disconnect(self)
        self.next_dial_s.clear()

    def disconnect_member(self, member_id: str) -> None:
        """Close all connections, including the member's, so that hellos are exchanged again."""
        self.disconnect_all()

    # -- The process

    @property
    def open_directory(self) -> HookedDataDirectory:
        if self.directory is None:
            raise NodeFault(f"{self.name} does not run")
        return self.directory

    @property
    def running(self) -> GenerationActions:
        """The GenerationActions of the running process."""
        if self.generations is None:
            raise NodeFault(f"{self.name} does not run")
        return self.generations

    @property
    def lineage(self) -> tuple[str, ...]:
        """The restore ids of the member's generation; empty if it has no generation."""
        header = None if self.directory is None else self.directory.header
        return tuple(g.restore_id for g in header.lineage) if header else ()

    def boot(self) -> None:
        """Start the process. The data directory may raise PowerCut even during startup."""
        world = self.world
        directory = self.directory = self.lock_directory()
        directory.step = world.maybe_kill_process
        self.generations = GenerationActions(
            self, directory, self.build_settings(), self.address, decide=world.fencing.decide
        )
        self.reopen()

    def build_settings(self) -> RaftSettings:
        """Return the configuration with which the process starts."""
        others = {m.name: m.address for m in self.world.members.values() if m is not self}
        return RaftSettings(self.name, CLUSTER, "key", listen=self.address, peers=others, expect=3)

    def stop(self) -> None:
        """Kill the process and keep its disk."""
        directory = self.directory
        self.directory = None
        self.generations = None
        if self.running_node is not None:
            self.world.forget(self.running_node)
            self.running_node.stop(lambda: NodeFault("crash"))
            self.running_node = None
        self.disconnect_all()
        for disk in self.disks.values():
            disk.log = disk.log.crash()
        if directory is not None:
            directory.close()

    def wipe(self) -> None:
        """Kill the process and erase its disk."""
        self.stop()
        shutil.rmtree(self.path, ignore_errors=True)
        self.disks.clear()

    def put_generation(self, header: Header, state: DumpState) -> None:
        """Install a generation in a stopped node's data directory, as a restore does.

        This writes a Raft snapshot and a log that starts there, then makes the generation current.
        """
        directory = self.lock_directory()
        machine = load_dump(StateMachine(), state)
        disk = DumpDisk()
        dumps = SimulatedDumps(disk, random.Random(0), self.world.sent_dumps(header.restore_id))
        dumps.start_write(2, 1, header.members, machine)
        while (ref := dumps.poll_written_dump()) is None:
            pass
        self.disks[header.directory_name] = Disk(MemoryLog.create(dump=ref), disk)
        generation_directory = directory.generations / header.directory_name
        generation_directory.mkdir()
        directory.write_header(generation_directory, header)
        directory.make_current(header)
        directory.close()

    def lock_directory(self) -> HookedDataDirectory:
        """Open and lock the data directory. New ids come from the simulation's seed."""

        def retire_generation(name: str) -> None:
            if name in self.disks:
                self.disks[f"{name}-{len(self.disks)}"] = self.disks.pop(name)

        class Folder(HookedDataDirectory):
            new_id = staticmethod(self.world.new_id)

        directory = Folder.open(self.path, node_name=self.name, cluster_name=CLUSTER)
        directory.retire_generation = retire_generation
        return directory

    def _open_node(self, directory: DataDirectory, header: Header) -> RaftNode:
        world = self.world
        disk = self.get_disk(header)
        machine = StateMachine()
        configuration = header.members
        if disk.log.dump is not None:
            stored = disk.dumps.stored[disk.log.dump.name]
            machine = load_dump(machine, stored.state)
            configuration = stored.configuration
        machine.register(self.running.settings.extensions)
        return RaftNode(
            directory.member_id,
            log=disk.log,  # type: ignore[arg-type]
            dumps=SimulatedDumps(
                disk.dumps,
                random.Random(world.rng.getrandbits(64)),
                world.sent_dumps(header.restore_id),
            ),
            machine=machine,
            configuration=configuration,
            clock=world,
            rng=random.Random(world.rng.getrandbits(64)),
            timing=self.timing,
            send=lambda target, frame: world.links.send(self, target, frame),
            flush=lambda: None,
            wake=lambda: None,
            kept_entries=self.kept_entries,
        )

    def run_action(self, action: Callable[[], object]) -> None:
        """Run an action in the process, which may be killed in the middle of it."""
        try:
            action()
        except PowerCut:
            self.world.stats["kills inside a step"] += 1
            self.stop()

    def get_disk(self, header: Header) -> Disk:
        """Return a generation's disk, which is empty if no node has run on it yet."""
        return self.disks.setdefault(header.directory_name, Disk(MemoryLog.create()))

    def newest_configuration(self, header: Header) -> Configuration:
        """Return the configuration whose voters a restore over this generation must fence."""
        from heroctl_core.raft.members import membership

        disk = self.get_disk(header)
        newest = header.members
        if disk.log.dump is not None:
            newest = disk.dumps.stored[disk.log.dump.name].configuration
        for data, index, _ in disk.log.entries:
            if index > disk.log.entries[0][1] and data[0] == MEMBERSHIP:
                newest = membership.decode(data[1:])
        return newest
