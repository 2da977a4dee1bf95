"""A test bench of Raft nodes with a manual clock and manual frame delivery.

Use it for scripted scenarios with exact numbers, and tests/harness/simulation/simulator.py for
randomized ones. Nothing runs by itself: `run_iteration` lets one node work, `deliver` delivers
frames, and `run` does both for a while. Member ids are the letters a to f.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from heroctl_core.errors import NodeFault
from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.log.entries import Entry
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Outcome

from ..clock import ManualClock
from ..simulation.disk import DumpDisk, SimulatedDumps
from ..simulation.machine import load_dump
from .memory_log import MemoryLog

_STEP_S = 0.01


class SentFrame(NamedTuple):
    """A frame that is waiting for delivery."""

    source: str
    target: str
    frame: list[Any]


def members(letters: str, learners: str = "") -> Configuration:
    """Return a configuration with the given voters and learners."""
    specs = {m: MemberSpec(f"node-{m}", f"{m}:1", voter=m not in learners) for m in letters}
    return Configuration(specs | {m: MemberSpec(f"node-{m}", f"{m}:1", False) for m in learners})


def job(number: int) -> tuple[bytes, bytes]:
    """Return a command that writes one job, and its request id."""
    request_id = number.to_bytes(16, "big")
    put = PutJob(f"job-{number}", number.to_bytes(4, "big"), {}, None)
    return encode(Envelope(request_id, 1_700_000_000_000, "bench", "bench", put)), request_id


def entries(first: int, last: int, term: int = 1) -> list[Entry]:
    """Return no-op entries with the indexes `first` to `last`."""
    return [(b"\x01", index, term) for index in range(first, last + 1)]


def append_entries(
    term: int,
    batch: Iterable[Entry] = (),
    *,
    previous: tuple[int, int] | None = None,
    commit: int = 1,
    seq: int = 1,
) -> list[Any]:
    """Build an AppendEntries frame. `previous` is the preceding entry's (index, term)."""
    index, at = previous if previous is not None else (None, 0)
    return ["ae", term, seq, index, at, [list(entry) for entry in batch], commit]


@dataclass(slots=True)
class RaftBench:
    """A set of nodes of class `node`. `sent` holds their undelivered frames."""

    clock: ManualClock = field(default_factory=ManualClock)
    nodes: dict[str, RaftNode] = field(default_factory=dict)
    logs: dict[str, MemoryLog] = field(default_factory=dict)
    disks: dict[str, DumpDisk] = field(default_factory=dict)
    initial: dict[str, Configuration] = field(default_factory=dict)
    sent: list[SentFrame] = field(default_factory=list)
    node: type[RaftNode] = RaftNode
    _dumps: dict[str, Any] = field(default_factory=dict)
    _boots: int = 0

    def start(
        self, letter: str, configuration: Configuration, log: MemoryLog | RaftLog | None = None
    ) -> RaftNode:
        """Start a node on `log`, or on an empty log, and connect it to all other nodes."""
        self._boots += 1
        kept = self.logs[letter] = log or MemoryLog.create()  # type: ignore[assignment]
        disk = self.disks.setdefault(letter, DumpDisk())
        self.initial.setdefault(letter, configuration)
        machine = StateMachine()
        if kept.dump is not None:
            stored = disk.stored[kept.dump.name]
            machine = load_dump(machine, stored.state)
            configuration = stored.configuration
        node = self.nodes[letter] = self.node(
            letter,
            log=kept,  # type: ignore[arg-type]
            dumps=SimulatedDumps(disk, random.Random(1), self._dumps),
            machine=machine,
            configuration=configuration,
            clock=self.clock,
            rng=random.Random(self._boots),
            timing=Timing(1.0),
            send=lambda target, frame: self.sent.append(SentFrame(letter, target, frame)),
            flush=lambda: None,
            wake=lambda: None,
            kept_entries=0,
        )
        node.start_voting()
        for other in self.nodes:
            if other != letter:
                node.set_connected(other, connected=True)
                self.nodes[other].set_connected(letter, connected=True)
        return node

    def start_cluster(self, letters: str = "abc", leader: str = "a") -> RaftNode:
        """Start a cluster, elect `leader`, and apply its no-op entry everywhere."""
        for letter in letters:
            self.start(letter, members(letters))
        return self.elect(leader)

    def stop(self, letter: str) -> None:
        """Cut a node's power. Unsynced data is lost, but sent frames stay in flight."""
        self.nodes.pop(letter).stop(lambda: NodeFault("power cut"))
        self.logs[letter] = self.logs[letter].crash()
        for node in self.nodes.values():
            node.set_connected(letter, connected=False)

    def restart(self, letter: str, log: MemoryLog | None = None) -> RaftNode:
        """Restart a node from its own log, or from `log`."""
        if letter in self.nodes:
            self.stop(letter)
        return self.start(letter, self.initial[letter], log or self.logs[letter])

    # -- Driving the nodes

    def run_iteration(self, letter: str) -> RaftNode:
        """Run one event-loop iteration of a node."""
        self.nodes[letter].run_iteration()
        self.nodes[letter].proposals.notify_callers()
        return self.nodes[letter]

    def receive(self, letter: str, sender: str, frame: list[Any]) -> list[list[Any]]:
        """Deliver one frame, run one iteration, and return the node's replies to the sender."""
        before = len(self.sent)
        fault = self.nodes[letter].receive(sender, to_wire_form(frame))
        if fault is not None:
            raise ConnectionError(fault)
        self.run_iteration(letter)
        replies = [s for s in self.sent[before:] if s.target == sender]
        self.sent = [s for s in self.sent if s not in replies]
        return [s.frame for s in replies]

    def deliver(self, cut: str = "") -> None:
        """Deliver frames until none are left, dropping those from and to the nodes in `cut`."""
        for _ in range(200):
            if not self.sent:
                return
            waiting = self.sent
            self.sent = []
            for source, target, frame in waiting:
                if target in self.nodes and not {source, target} & set(cut):
                    self.nodes[target].receive(source, to_wire_form(frame))
            for letter in self.nodes:
                self.run_iteration(letter)
        raise TimeoutError("the nodes never stop sending frames")

    def run(self, seconds: float, cut: str = "") -> None:
        """Advance the clock by `seconds`, running all nodes and delivering their frames."""
        for _ in range(round(seconds / _STEP_S)):
            self.clock.advance(_STEP_S)
            for letter in self.nodes:
                self.run_iteration(letter)
            self.deliver(cut)

    def elect(self, letter: str, cut: str = "") -> RaftNode:
        """Start an election as after a successful pre-vote. The node does not have to win."""
        node = self.nodes[letter]
        node.core.campaign()
        self.run_iteration(letter)
        self.deliver(cut)
        self.run(0.15, cut)
        return node

    def write(self, letter: str, number: int) -> Future[Outcome]:
        """Propose a write through a node."""
        return self.nodes[letter].propose(*job(number))

    def write_dump(self, letter: str) -> DumpRef:
        """Make a node write a Raft snapshot of its applied state and compact its log."""
        node = self.nodes[letter]
        applied = node.core.applied_index
        node.begin_dump()
        for _ in range(30):
            if node.log.dump is not None and node.log.dump.index == applied:
                return node.log.dump
            self.run_iteration(letter)
        raise TimeoutError("the dump was never written")

    def list_log_positions(self, letter: str) -> list[tuple[int, int]]:
        """Return the (index, term) of each entry in a node's log."""
        return [(index, term) for _, index, term in self.nodes[letter].log.entries]


def to_wire_form(frame: list[Any]) -> list[Any]:
    """Return the frame as msgpack would decode it, with lists instead of tuples."""
    return [to_wire_form(list(v)) if isinstance(v, list | tuple) else v for v in frame]
