"""Simulate restores, forced bootstraps and returning old nodes under a virtual clock.

The data directories, the nodes and their decisions (raft/generations/) are real. The network, time,
logs and crashes are simulated in one thread. An operator restores whenever the real restore plan
allows it, and finally resolves the conflicts that need an operator. The invariants are in
tests/harness/simulation/generation_checks.py.
"""

from __future__ import annotations

import hashlib
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from heroctl_core.errors import HeroctlError, NodeFault
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied

from ..injectors.crash_disk import PowerCut
from .generation_checks import GenerationChecks
from .generation_operator import Operator
from .invariants import Violation
from .links import Fencing, Links
from .member import Member

STEP_S: Final = 0.05
START_MS: Final = 1_700_000_000_000
FAULTS_S: Final = 60.0
_RULE_CHECK_INTERVAL_S: Final = 0.1
_REDIAL_S: Final = 0.25
_SETTLE_S: Final = 90.0  # Within this time, a healed cluster must serve or need an operator.
_NAMES: Final = ("n1", "n2", "n3")


@dataclass(slots=True)
class GenerationWorld:
    """A simulation of three machines. `run` executes it, and `stats` counts its events."""

    seed: int
    directory: Path
    fencing: Fencing = field(default_factory=Fencing)
    now_s: float = 0.0
    members: dict[str, Member] = field(default_factory=dict)
    stats: Counter[str] = field(default_factory=Counter)
    checks: GenerationChecks = field(default_factory=GenerationChecks)
    faults_stopped: bool = False
    rng: random.Random = field(init=False)
    operator: Operator = field(init=False)
    links: Links = field(init=False)
    _sent: dict[str, dict[str, Any]] = field(default_factory=dict)
    _write_count: int = 0

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        self.operator = Operator(self)
        self.links = Links(self)
        for name in _NAMES:
            self.members[name] = Member(self, name, self.directory / name)

    # -- Services for the members

    def monotonic_s(self) -> float:
        return self.now_s

    def time_ms(self) -> int:
        return START_MS + int(self.now_s * 1000)

    def new_id(self) -> str:
        """Return a random id of 32 hex digits."""
        return f"{self.rng.getrandbits(128):032x}"

    def sent_dumps(self, restore_id: str) -> dict[str, Any]:
        """Return every Raft snapshot that a generation has ever written, by name."""
        return self._sent.setdefault(restore_id, {})

    def maybe_kill_process(self) -> None:
        """Possibly kill the process before or after a durable change to its data directory."""
        if not self.faults_stopped and self.rng.random() < 0.05:
            raise PowerCut

    def forget(self, node: RaftNode) -> None:
        """Tell the checks that a node object is no longer in use."""
        self.checks.forget(node)

    @property
    def running_members(self) -> list[Member]:
        return [m for m in self.members.values() if m.generations is not None]

    # -- Faults

    def boot(self, member: Member) -> None:
        """Start a member's process."""
        self.stats["boots"] += 1
        member.run_action(member.boot)

    def _maybe_inject_fault(self) -> None:
        rng = self.rng
        chance = self.rng.random()
        down = [m for m in self.members.values() if m.generations is None]
        if chance < 0.006 and self.running_members:
            self.stats["crashes"] += 1
            rng.choice(self.running_members).stop()
        elif chance < 0.026 and down:
            self.boot(rng.choice(down))
        elif chance < 0.030:
            self.links.isolate_random_member()
        elif chance < 0.042:
            self.links.heal()
        elif chance < 0.054:
            self.operator.save()
        elif chance < 0.059:
            self.operator.restore(rng.choice(list(self.members.values())))

    # -- Clients

    def _propose_write(self, member: Member) -> None:
        node = member.node
        lineage = member.lineage
        if node is None:
            return
        self._write_count += 1
        name = f"job-{self._write_count}"
        request_id = self.rng.getrandbits(128).to_bytes(16)
        command = encode(
            Envelope(request_id, self.time_ms(), "sim", "sim", PutJob(name, b"\x01", {}, None))
        )
        try:
            future = node.propose(command, request_id)
        except HeroctlError:
            return

        def record_acknowledgement(done: Any) -> None:
            if done.exception() is None and isinstance(done.result(), Applied):
                self.stats["acknowledged"] += 1
                self.checks.record_acknowledgement(name, request_id, lineage)

        future.add_done_callback(record_acknowledgement)

    # -- Time

    def step(self) -> None:
        """Advance the simulation by 50 ms."""
        self.now_s += STEP_S
        self.links.deliver()
        for member in self.running_members:
            member.run_action(partial(self._run_iteration, member))
        for member in self.running_members:
            if member.node is not None and self.rng.random() < 0.1:
                self._propose_write(member)
        self.checks.check_step(self.running_members)

    def _run_iteration(self, member: Member) -> None:
        try:
            if member.node is not None:
                member.node.run_iteration()
                member.node.proposals.notify_callers()
            if member.next_check_s <= self.now_s and member.generations is not None:
                member.next_check_s = self.now_s + _RULE_CHECK_INTERVAL_S
                member.generations.apply_rules(self.now_s)
                self.links.dial(member)
        except (NodeFault, AssertionError, KeyError, IndexError, ValueError) as error:
            raise Violation(f"{member.name} stopped itself: {error!r}") from error

    def run_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Run until the condition holds or `seconds` have passed, and return whether it holds."""
        end_s = self.now_s + seconds
        while self.now_s < end_s:
            if condition():
                return True
            self.step()
        return bool(condition())

    def run(self, seconds: float = FAULTS_S) -> None:
        """Inject faults, heal them, let the operator resolve conflicts, and check the result."""
        for member in self.members.values():
            self.boot(member)
        self.run_until(lambda: self.checks.has_converged(self.running_members), 15.0)
        end_s = self.now_s + seconds
        while self.now_s < end_s:
            self._maybe_inject_fault()
            self.step()
        self.faults_stopped = True
        self.links.heal()
        for member in self.members.values():
            if member.generations is None:
                self.boot(member)
        self.operator.drive_to_convergence(_SETTLE_S)
        self.checks.check_end(self.members.values())

    def digest(self) -> str:
        """Return a hash of the whole history."""
        history = (self.checks.writes, sorted(self.checks.confirmed), sorted(self.stats.items()))
        return hashlib.sha256(repr(history).encode()).hexdigest()

    def close(self) -> None:
        """Stop all running members."""
        for member in self.running_members:
            member.stop()
