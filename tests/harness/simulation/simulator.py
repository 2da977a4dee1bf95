"""A deterministic simulation of a whole cluster in one thread under a virtual clock.

The nodes (raft/consensus/node.py), state machines, guard and optionally the log are real. The
network, disks and time are simulated, with the faults in tests/harness/simulation/faults.py.
tests/harness/simulation/invariants.py checks the cluster after every step, and
tests/harness/simulation/clients.py checks the responses to clients.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from heroctl_core.errors import ArchiveError, LogFault, LogFull, NodeFault
from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.members.membership import Candidate, Configuration, MemberSpec

from ..injectors.crash_disk import PowerCut
from .clients import Clients
from .disk import FileLogStorage, LogStorage, MemoryLogStorage, SimulatedDumps
from .faults import Faults
from .host import STEP_S, Host, VirtualClock
from .invariants import Invariants, Violation, check_confirms_nothing
from .liveness import run_until_recovered
from .machine import WatchedMachine, load_dump
from .network import RELIABLE, Network
from .operators import Operators
from .weakened import NodeComponents

RATES: Final = (0.95, 1.05)  # The range of initial clock rates.
DEFECTS: Final = (NodeFault, AssertionError, LookupError, TypeError, ValueError)
COMPARE_INTERVAL_S: Final = 3.0  # How often nodes compare their states. A false alarm stops a node.
MISSING_TIMEOUTS: Final = 3  # Election timeouts until a member may be replaced. A run lasts 20.


@dataclass(slots=True, eq=False)
class World:
    """A simulated cluster and its environment. Create one for each run and call `run`.

    With `directory`, each node uses the real log on files there. `parts` selects the classes that
    nodes are built from. `stats` counts the events.
    """

    seed: int
    voters: int = 3
    parts: NodeComponents = field(default_factory=NodeComponents)
    directory: Path | None = None
    now_s: float = 0.0
    rng: random.Random = field(init=False)
    network: Network = field(init=False)
    clients: Clients = field(init=False)
    operators: Operators = field(init=False)
    faults: Faults = field(init=False)
    hosts: dict[str, Host] = field(default_factory=dict)
    invariants: Invariants = field(default_factory=Invariants)
    stats: Counter[str] = field(default_factory=Counter)
    faults_stopped: bool = False
    # The hosts that ran in this step, in order.
    _acted: dict[Host, None] = field(default_factory=dict)
    _dumps: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        self.network = Network(self.rng)
        self.clients = Clients(self.rng, self.invariants.applications, self.stats)
        self.operators = Operators(self.rng, self.stats)
        self.faults = Faults(self)
        ids = [self.new_id() for _ in range(self.voters)]
        names = {m: Candidate(f"n{i}", f"n{i}:1") for i, m in enumerate(ids)}
        specs = {m: MemberSpec(c.name, c.address, voter=True) for m, c in names.items()}
        for member_id in ids:
            self.add_host(member_id, names[member_id], Configuration(specs))

    def new_id(self) -> str:
        """Return a random member id."""
        return f"{self.rng.getrandbits(128):032x}"

    def add_host(self, member_id: str, names: Candidate, initial: Configuration) -> None:
        """Add a machine with an empty disk and start it."""

        def step(operation: str) -> None:
            self.faults.on_disk_operation(host, operation)

        storage: LogStorage = MemoryLogStorage(step, self.parts.log)
        if self.directory is not None:
            storage = FileLogStorage(self.directory / member_id, step)
        host = Host(member_id, names, VirtualClock(self), initial, storage)
        host.clock.origin_s = self.rng.uniform(0, 1e5)
        host.clock.change_rate(self.rng.uniform(*RATES))
        self.hosts[member_id] = host
        self.boot(host)

    def leader(self) -> Host | None:
        """Return a random host whose node believes it is the leader, or None."""
        leading = [h for h in self.hosts.values() if h.node is not None and h.node.leading]
        return self.rng.choice(leading) if leading else None

    @property
    def nodes(self) -> list[RaftNode]:
        """The running nodes."""
        return [host.node for host in self.hosts.values() if host.node is not None]

    # -- Hosts

    def boot(self, host: Host) -> None:
        """Start a node from the contents of its disk."""
        host.boots += 1
        try:
            log = host.storage.open()
        except (PowerCut, LogFull, LogFault):
            host.storage.lose_power(self.rng)
            return
        except ArchiveError as error:
            raise Violation(f"{host.member_id[:4]} cannot start again: {error}") from error
        machine = self._new_machine()
        configuration = host.initial
        if log.dump is not None:
            stored = host.dumps.stored[log.dump.name]
            machine = load_dump(machine, stored.state)
            configuration = stored.configuration
        host.node = self.parts.node(
            host.member_id,
            log=log,  # type: ignore[arg-type]
            dumps=SimulatedDumps(host.dumps, self.rng, self._dumps, self._new_machine),
            machine=machine,
            configuration=configuration,
            clock=host.clock,
            rng=random.Random(self.rng.getrandbits(64)),
            timing=Timing(1.0, missing_timeouts=MISSING_TIMEOUTS),
            send=self._make_send_function(host),
            flush=lambda: None,
            wake=host.wake,
            kept_entries=self.rng.choice((0, 5, 50)),
        )
        host.node.divergence.every_s = COMPARE_INTERVAL_S
        # A node assumes that no frame is older than itself, because the runtime connects only after
        # it has opened the log. Here, peers already send while a slow disk is still opening it.
        opening_s = (host.clock.now_s - self.now_s) * host.clock.rate
        host.node.freshness_probe.trusted_until_s -= opening_s
        host.node.start_voting()
        host.wakes_s = self.now_s
        self.stats["boots"] += 1
        self.connect()

    def _new_machine(self) -> WatchedMachine:
        machine = self.parts.machine()
        machine.watched = self.invariants.applications
        return machine

    def crash(self, host: Host) -> None:
        """Cut a host's power. The node stops, and the disk keeps only the synced data."""
        node = host.node
        assert node is not None
        self.stats["crashes"] += 1
        assert host.configuration is node.configuration  # Reading the property caches it.
        # Include the entries that it applied just before the crash.
        self.invariants.check_applied(node)
        node.stop(lambda: NodeFault("power cut"))
        self.clients.check_calls_ended(node)
        self.invariants.forget(node)
        host.node = None
        host.clock.end_iteration()
        host.storage.lose_power(self.rng)
        self.connect()

    def connect(self) -> None:
        """Update each node's connections, disconnections and join candidates."""
        for a, host in self.hosts.items():
            if host.node is None:
                continue
            for b in sorted(self.hosts.keys() | host.node.connected):
                if a == b:
                    continue
                other = self.hosts.get(b)
                up = other is not None and other.node is not None
                reached = up and self.network.seems_open(a, b)
                if reached != (b in host.node.connected):
                    host.node.set_connected(b, connected=reached)
                    if not reached:
                        host.node.on_peer_disconnected(b)
            met = sorted(self.hosts.keys() & host.node.connected)
            host.node.candidates = {m: self.hosts[m].candidate for m in met}

    def _make_send_function(self, host: Host) -> Callable[[str, list[object]], None]:
        def send(target: str, frame: list[object]) -> None:
            self.faults.before_send()
            if other := self.hosts.get(target):
                at_s = host.clock.now_s
                self.network.send(host.member_id, target, other.boots, frame, at_s)

        return send

    def run_action(self, host: Host, action: Callable[[RaftNode], object]) -> None:
        """Run an action on a host's node. The power may be cut at any point during it."""
        node = host.node
        assert node is not None
        self.faults.in_iteration = True
        self._acted[host] = None
        try:
            action(node)
        except PowerCut:
            self.faults.in_iteration = False
            self.crash(host)
        except (LogFull, LogFault) as error:
            # The node stops itself. Its disk is then in no worse a state than after a power cut.
            self.faults.in_iteration = False
            self.stats[f"stopped: {error.reason}"] += 1
            self.crash(host)
        except DEFECTS as error:
            self.invariants.check_applied_entries_kept(node)
            raise Violation(f"{host.member_id[:4]} stopped itself: {error!r}") from error
        else:
            host.clock.end_iteration()
        self.faults.in_iteration = False

    # -- Time

    def step(self) -> None:
        """Advance the simulation by 10 ms."""
        self.now_s += STEP_S
        self.faults.network.replace_dead_connections()
        for arrival in self.network.pop_arrivals(self.now_s):
            host = self.hosts.get(arrival.target)
            if host is None or host.node is None or host.boots != arrival.boots:
                continue
            if host.clock.busy:
                self.network.postpone(arrival, host.clock.busy_until_s)
                continue
            host.wakes_s = self.now_s
            self.run_action(host, lambda n, a=arrival: self._receive(n, a.source, a.frame))  # type: ignore[misc]
        for host in list(self.hosts.values()):
            if host.node is not None and host.clock.busy:
                self.clients.excuse_stall(host.node, STEP_S)
            elif host.node is not None and self.now_s >= host.wakes_s:
                self.run_action(host, lambda node, host=host: self._run_iteration(node, host))  # type: ignore[misc]
        self.invariants.check([h.node for h in self._acted if h.node is not None])
        self._acted.clear()
        self.clients.step(self.nodes, self.now_s, give_up=self.faults_stopped)
        self.operators.step(self.now_s)

    def _receive(self, node: RaftNode, source: str, frame: list[Any]) -> None:
        if not frame:
            self.stats["partial frames"] += 1
            with check_confirms_nothing(node):
                node.partial_frames.record_progress(source)
        elif frame == ["stale", node.core.term]:
            self.stats["notices of partial frames"] += 1
            with check_confirms_nothing(node):
                self._receive_frame(node, source, frame)
        else:
            self._receive_frame(node, source, frame)

    def _receive_frame(self, node: RaftNode, source: str, frame: list[Any]) -> None:
        if fault := node.receive(source, frame):
            raise Violation(f"an honest peer was cut off: {fault}")

    def _run_iteration(self, node: RaftNode, host: Host) -> None:
        wait_s = node.run_iteration()
        node.proposals.notify_callers()
        host.wakes_s = host.clock.now_s + min(wait_s, 0.1)

    # -- The run

    def run(self, seconds: float = 20.0) -> None:
        """Inject faults for `seconds`, let the cluster recover, and check the whole history."""
        while self.now_s < seconds:
            self.faults.maybe_inject_fault()
            for host in self.hosts.values():
                if host.node is not None:
                    self._maybe_start_client_call(host.node)
            self.step()
        self.faults_stopped = True
        self.network.conditions = RELIABLE
        self.faults.repair_all()
        run_until_recovered(self)
        self.invariants.check_end(self.nodes)
        self.clients.check_end(entry.data for entry in self.invariants.entries.values())
        self.operators.check_end(sorted(self.invariants.entries.items()))
        self.stats["leaders"] = len(self.invariants.leaders)
        self.stats.update(self.invariants.count_committed_changes())

    def _maybe_start_client_call(self, node: RaftNode) -> None:
        chance = self.rng.random()
        share = min(0.1, 0.25 / len(self.hosts))
        if chance < share:
            self.clients.call(node, self.now_s)
        elif chance < share * 1.5:
            self.clients.check_stale_read(node, self.now_s)

    def close(self) -> None:
        """Close all open files by cutting the power of every host."""
        for host in self.hosts.values():
            host.storage.lose_power(self.rng)

    def digest(self) -> str:
        """Return a hash of the whole history, which also covers the random generator's state."""
        return self.invariants.digest(self.stats, self.network.sent, self.rng.getrandbits(64))
