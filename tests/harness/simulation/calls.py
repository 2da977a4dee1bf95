"""Extension calls in the simulated cluster, with the real queue and unreliable user code.

`apply` raises, uses random numbers and the clock, and changes with each restart. Some members lack
the extension. Each call reports what it saw, and that must equal the rows at its place in the log.
The leader's runs of large and revision-reading calls take time, and some hang.

Some calls are part of a transaction, which may fail before or after them, and callers also restore
rows. Some clusters begin with the previous release, and are upgraded during the run. All nodes must
have one audit head after each command; row_checks.py has the other checks of the audit log.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, TypeVar

from heroctl_core import CallStamp, Extension, NotApplied, Refusal, Reply, TableView
from heroctl_core.base.codec import unpack
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.health.status import StatusSample
from heroctl_core.raft.interface import RaftStatus
from heroctl_core.raft.requests.calls import make_failed_future
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.extensions.call_queue import CallQueue
from heroctl_core.services.payloads import build_transaction
from heroctl_core.services.reads import StateReader
from heroctl_core.services.resources.settings import Settings
from heroctl_core.services.writes import CommandWriter
from heroctl_core.state.commands import (
    CallExtension,
    Command,
    CommitEffects,
    RestoreRow,
    StageChanges,
)
from heroctl_core.state.compatibility import PREVIOUS_RELEASE_SCHEMA, STAGED_EFFECTS_VERSIONS
from heroctl_core.state.effects import digest_row
from heroctl_core.state.envelope import SCHEMA, read_request_id, required_schema
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stale, Stamp
from heroctl_core.state.staged_changes import STAGED_CHANGES

from .host import Host
from .invariants import Violation
from .machine import WatchedMachine
from .row_checks import SETTINGS, TABLE, Contents, find_row_violation, read_contents
from .simulator import World
from .weakened import NodeComponents

T = TypeVar("T")

NAME = "sim"
ACTIONS: Final = {"add": 6, "take": 3, "claim": 2, "count": 2, "time": 3, "revision": 3, "large": 2}
LARGE_KEYS: Final = "rstuv"
LARGE_ROW_BYTES: Final = 132_000  # Each row is a part, so the leader needs two iterations.
KEYS: Final = 3
RESULT_KEY: Final = "result"  # A transaction returns no result, so its call writes it to this row.
ATTEMPTS: Final = 4
CALL_DEADLINE_S: Final = 20.0  # The queue's deadline and then the engine's, on a slow clock.
# The field of the effects that each weakened state machine ignores, and its neutral value.
_IGNORED_FIELDS: Final[dict[str, tuple[str, object]]] = {
    "call-reads": ("reads", []),
    "call-scans": ("fingerprint", None),
    "call-order": ("after", None),
    "call-time": ("time_ms", 0),
}
# Without "call-wait", the leader runs a call before it has applied its whole log.
CALLS_WITHOUT: Final = (*_IGNORED_FIELDS, "call-wait")


def observe(rows: TableView, payload: bytes) -> str:
    """Return everything that the call with this payload reads."""
    action, key, *_ = payload.decode().split()
    if action == "time":
        return "nothing"
    return str(rows.count) if action == "count" else repr(rows.get(key))


def apply(rng: random.Random, build: int, rows: TableView, payload: bytes, stamp: CallStamp) -> Any:
    """Run a call as the code that was deployed as `build` does."""
    returned = _run_action(rng, build, rows, payload, stamp)
    if isinstance(returned, Reply) and payload.endswith(b" part"):
        return {**returned.changes, RESULT_KEY: returned.result}
    return returned


def _run_action(
    rng: random.Random, build: int, rows: TableView, payload: bytes, stamp: CallStamp
) -> Any:
    action, key, *_ = payload.decode().split()
    seen = observe(rows, payload)
    if action == "time":
        return Reply({}, b"%b %d" % (seen.encode(), stamp.time_ms))
    if (action == "take" and seen == "None") or rng.random() < 0.05:
        raise type(seen, (Exception,), {})  # The refusal has only the name of the class.
    if action == "revision":
        return Reply({key: b"%d" % stamp.revision, "dice": rng.randbytes(4)}, seen.encode())
    if action == "large":
        large = dict.fromkeys(LARGE_KEYS, rng.randbytes(4).ljust(LARGE_ROW_BYTES))
        return Reply({key: None, **large}, seen.encode())
    if action == "claim" and seen != "None":
        return Refusal("conflict", seen)
    row = None if action == "take" else b"%d-%d" % (build, rng.getrandbits(2))  # Values recur.
    return Reply({} if action == "count" else {key: row}, seen.encode())


@dataclass(slots=True, eq=False)
class Call:
    """One call or restore with all its attempts. `outcome` is the one that the log gave it."""

    payload: bytes
    command: Command
    request_id: bytes
    after: Call | None  # The call that its caller submitted just before.
    names_rows: bool  # Whether every member was upgraded before the first attempt.
    setting_revision: int | None = None  # What its transaction expects.
    restores: tuple[RestoreRow, ...] = ()
    attempts: int = 0
    attempt_s: float = 0.0
    node: RaftNode | None = None
    future: Future[Outcome] = field(default_factory=Future)
    is_unknown: bool = False
    outcome: Outcome | None = None

    @property
    def action(self) -> str:
        return self.payload.decode().split()[0]

    @property
    def is_part(self) -> bool:
        return self.payload.endswith(b" part")


class CallMachine(WatchedMachine):
    """A state machine that reports the outcome of each call to its world."""

    world: CallWorld

    def apply(self, command: bytes, stamp: Stamp) -> Outcome:
        world = self.world
        call = world.calls.get(read_request_id(command))
        before = read_contents(self)
        outcome = self._apply_and_check_call(command, stamp, call, before)
        names_rows = call is not None and call.names_rows
        if violation := find_row_violation(self, before, names_rows=names_rows):
            world.violation = violation
        head = self.audit.head()
        if world.audit_heads.setdefault(self._position, head) != head:
            world.violation = "the nodes have different audit heads"
        if required_schema(command) > world.schema:
            world.violation = "the log has a command that the members' release cannot apply"
        return outcome

    def _apply_and_check_call(
        self, command: bytes, stamp: Stamp, call: Call | None, before: Contents
    ) -> Outcome:
        self.world.stats["parts applied"] += command[1] == StageChanges.kind
        if STAGED_CHANGES in self._rows.tables and command[2] not in STAGED_EFFECTS_VERSIONS:
            self.world.stats["parts discarded"] += 1
        if call is not None and command[1] == CallExtension.kind:
            self.world.violation = "a payload entered the log"
        if call is None or call.outcome is not None:
            return super().apply(command, stamp)
        table = self._rows.tables.get(TABLE)
        rows = _NO_ROWS if table is None else table.current_rows()
        seen = observe(rows, call.payload)
        setting_revision = _read_setting_revision(self)
        outcome = super().apply(command, stamp)
        if isinstance(outcome, Stale):
            self.world.stats["stale attempts applied"] += 1
        elif not self.has_outcome(call.request_id):
            pass  # The request has expired.
        elif call.restores:
            self._check_restore(call, outcome, before)
        else:
            if call.is_part:
                self._check_transaction(call, outcome, setting_revision)
            self.world.record_outcome(call, outcome, seen, self)
            if isinstance(outcome, Applied):
                self._check_written_rows(call, set(map(before.rows.get, LARGE_KEYS)))
        return outcome

    def _check_restore(self, call: Call, outcome: Outcome, before: Contents) -> None:
        call.outcome = outcome
        is_applied = isinstance(outcome, Applied)
        self.world.stats["restores committed" if is_applied else "restores rejected"] += 1
        is_expected = all(
            part.digest in (None, digest_row(before.rows.get(part.key)) or b"")
            for part in call.restores
        )
        if is_applied != is_expected:
            self.world.violation = f"a restore ignored its digests: {outcome}"
        restored = before.rows | {part.key: part.row for part in call.restores}
        if is_applied and read_contents(self).rows != restored:
            self.world.violation = "a restore was applied in part"

    def _check_transaction(self, call: Call, outcome: Outcome, setting_revision: int) -> None:
        is_applied = isinstance(outcome, Applied)
        self.world.stats["transactions committed" if is_applied else "transactions rejected"] += 1
        is_expected = call.setting_revision in (None, setting_revision)
        if is_applied and not (is_expected and _read_setting_revision(self) == self.revision):
            self.world.violation = "a transaction was applied in part"
        if is_applied and call.action in ("large", "revision"):
            self.world.violation = "a transaction committed a call that only the leader can run"
        if _is_rejected_by_setting(outcome) and is_expected:
            self.world.violation = f"a transaction failed without a cause: {outcome}"

    def _check_written_rows(self, call: Call, rows_before: set[bytes | None]) -> None:
        self.world.stats[f"{call.action} calls committed"] += 1
        row = self.get(TABLE, call.payload.decode().split()[1])
        if call.action == "revision" and row != b"%d" % self.revision:
            self.world.violation = "a call saw another revision than its own"
        large = {self.get(TABLE, key) for key in LARGE_KEYS}
        if len(large) > 1 or (call.action == "large" and (row or large == rows_before)):
            self.world.violation = "a large call was applied in part"
        if call.action != "large" and large != rows_before:
            self.world.violation = "a call committed the parts of another"

    def _check_conditions(self, body: list[Any]) -> Rejected | None:
        if self.world.without in _IGNORED_FIELDS:
            name, neutral = _IGNORED_FIELDS[self.world.without]
            body = body.copy()
            body[CommitEffects.__match_args__.index(name)] = neutral
        return super()._check_conditions(body)


_NO_ROWS: Final = TableView(TABLE, [{}] * 512, 0, 0)


def _read_setting_revision(machine: StateMachine) -> int:
    row = machine.get(SETTINGS, NAME)
    return 0 if row is None else int(unpack(row)["revision"])


def _is_rejected_by_setting(outcome: Outcome) -> bool:
    return isinstance(outcome, Rejected) and f"setting {NAME} " in outcome.message


class _Replicator:
    """The part of `Replicator` that calls need, for a node without threads."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self.propose = node.propose
        self.time_ms = node.time_ms

    @property
    def machine(self) -> object:
        return self._node.machine

    def call(self, function: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        future.set_result(function())
        return future

    def read_barrier(self) -> Future[int]:
        """Time out, because a joining node cannot catch up while the only thread waits."""
        return make_failed_future(NotApplied("this node has not caught up"))

    def status(self) -> RaftStatus:
        node = self._node
        status = StatusSample.without_node(node.clock).value
        members = node.configuration.members
        schemas = tuple((spec.name, node.get_schema(m)) for m, spec in members.items())
        return replace(status, members=node.list_members(), _schemas=schemas)


class _SteppedQueue(CallQueue):
    def start(self) -> None:
        """Start no thread, because the world calls `advance`."""


@dataclass(slots=True, eq=False)
class CallWorld(World):
    """A simulated cluster whose clients also call an extension."""

    without: str | None = None
    upgrade_s: float = 0.0  # Until then, the members announce the previous release.
    audit_heads: dict[tuple[int, int], bytes] = field(default_factory=dict)  # By log position.
    calls: dict[bytes, Call] = field(default_factory=dict)
    _open: list[Call] = field(default_factory=list)
    _never_applied: list[Call] = field(default_factory=list)
    _queues: dict[RaftNode, CallQueue] = field(default_factory=dict)
    _has_extension: dict[str, bool] = field(default_factory=dict)
    _booting: list[Extension] = field(default_factory=list)
    _workers: list[tuple[float, Callable[[], None]]] = field(default_factory=list)
    _used_ms: int = 0
    violation: str | None = None

    @property
    def schema(self) -> int:
        """The command schema that all members support."""
        return SCHEMA if self.now_s >= self.upgrade_s else PREVIOUS_RELEASE_SCHEMA

    def boot(self, host: Host) -> None:
        """Start a node with new code. A host that joins later often lacks the extension."""
        is_certain = len(self.hosts) <= 2 or (self.now_s == 0 and self.seed % 3 != 0)
        share = 1.0 if is_certain else 0.8 if self.now_s == 0 else 0.4
        has_extension = self._has_extension.setdefault(host.member_id, self.rng.random() < share)
        code = partial(apply, random.Random(self.rng.getrandbits(64)), host.boots % 2)
        extensions = self._booting = [Extension(NAME, code)] * has_extension
        World.boot(self, host)
        self._booting = []
        if host.node is not None and has_extension:
            host.node.leader_calls.start_worker = self._start_worker
            if self.without == "call-wait":
                vars(host.node.leader_calls)["_has_applied_log"] = lambda: True
            raft: Any = _Replicator(host.node)
            writer = CommandWriter(raft, self.rng.randbytes)
            reader = StateReader(raft, 5.0)
            self._queues[host.node] = _SteppedQueue(
                extensions, raft, writer, reader, host.clock.monotonic_s
            )

    def _start_worker(self, work: Callable[[], None]) -> None:
        hangs = not self.faults_stopped and self.rng.random() < 0.03
        self.stats["runs that hang"] += hangs
        self._workers.append((self.now_s + (8.0 if hangs else self.rng.random() / 50), work))

    def _new_machine(self) -> WatchedMachine:
        machine = World._new_machine(self)
        assert isinstance(machine, CallMachine)
        machine.world = self
        machine.register(self._booting)
        return machine

    def connect(self) -> None:
        """Update the connections, and tell each node what the other hosts support."""
        World.connect(self)
        for node in self.nodes:
            for member_id, has_extension in self._has_extension.items():
                node.schemas[member_id] = self.schema
                node.extensions[member_id] = {NAME: 1} if has_extension else {}

    def step(self) -> None:
        """Advance the cluster, then the callers and each node's queue."""
        schema = self.schema
        World.step(self)
        if self.schema != schema:
            self.connect()
        for end_s, work in self._workers.copy():
            if end_s <= self.now_s:
                self._workers.remove((end_s, work))
                work()
        self._maybe_crash_between_parts()
        running = {host.node: host for host in self.hosts.values() if host.node is not None}
        self._queues = {node: queue for node, queue in self._queues.items() if node in running}
        self._check_open_calls()
        for node, queue in self._queues.items():
            if not self.faults_stopped and self.rng.random() < 0.015:
                self._start_calls(node)
            if not self.faults_stopped and self.rng.random() < 0.003:
                self._start_restore(node)
            if not running[node].clock.busy:
                queue.advance()
        if self.violation is not None:
            raise Violation(self.violation)

    def _maybe_crash_between_parts(self) -> None:
        for host in self.hosts.values():
            ready = host.node.leader_calls._ready if host.node else None
            if ready and not self.faults_stopped and self.rng.random() < 0.3:
                self.crash(host)
                self.boot(host)

    def _start_calls(self, node: RaftNode) -> None:
        call = None
        for action in self.rng.choices([*ACTIONS], [*ACTIONS.values()], k=self.rng.randint(1, 3)):
            payload = f"{action} {self.rng.randrange(KEYS)}".encode()
            if self.rng.random() < (0.25 if self.schema == SCHEMA else 0.05):
                call = self._build_transaction(node, payload + b" part", call)
            else:
                call = self._build_call(node, payload, CallExtension(NAME, 1, payload), call)
            self._start_attempt(call, node)

    def _build_call(
        self, node: RaftNode, payload: bytes, command: Command, after: Call | None
    ) -> Call:
        request_id = node.time_ms().to_bytes(6) + self.rng.randbytes(10)
        names_rows = self.schema == SCHEMA
        call = self.calls[request_id] = Call(payload, command, request_id, after, names_rows)
        self._open.append(call)
        return call

    def _build_transaction(self, node: RaftNode, payload: bytes, after: Call | None) -> Call:
        """Combine a call, in either order, with a write whose expectation may be outdated."""
        expect = self.rng.choice([None, 0, _read_setting_revision(node.machine)])
        setting = Settings.put_command(NAME, self.rng.getrandbits(32), expect=expect)
        parts = self.rng.sample([setting, CallExtension(NAME, 1, payload)], 2)
        call = self._build_call(node, payload, build_transaction(parts), after)
        call.setting_revision = expect
        return call

    def _start_restore(self, node: RaftNode) -> None:
        """Restore one row, or two in a transaction, if they are as this node last saw them."""
        parts = []
        for key in map(str, self.rng.sample(range(KEYS), self.rng.randint(1, 2))):
            digest = self.rng.choice([None, b"", digest_row(node.machine.get(TABLE, key)) or b""])
            parts.append(RestoreRow(NAME, 1, key, b"0-%d" % self.rng.getrandbits(2), digest))
        command = parts[0] if len(parts) == 1 else build_transaction(parts)
        call = self._build_call(node, b"restore 0", command, None)
        call.restores = tuple(parts)
        self._start_attempt(call, node)

    def _start_attempt(self, call: Call, node: RaftNode) -> None:
        call.attempts = call.attempts + 1
        call.attempt_s = self.now_s
        call.node = node
        queue = self._queues[node]
        if call.restores:
            write = queue._writer.prepare(call.command, OPERATOR, call.request_id)
            call.future = queue._writer._propose_or_fail(write)
        else:
            call.future = queue.enqueue(call.command, OPERATOR, call.request_id).future

    def _check_open_calls(self) -> None:
        for call in self._open.copy():
            is_lost = call.node not in self._queues and not call.future.done()
            if not is_lost and not call.future.done():
                if self.now_s > call.attempt_s + CALL_DEADLINE_S:
                    raise Violation("a call never ended")
            elif not is_lost and call.future.exception() is None:
                self._open.remove(call)
                self._check_response(call, call.future.result())
            else:
                call.is_unknown |= is_lost or not isinstance(call.future.exception(), NotApplied)
                self._handle_failure(call)

    def _handle_failure(self, call: Call) -> None:
        self.stats["calls unknown" if call.is_unknown else "calls not applied"] += 1
        if self._queues and call.attempts < ATTEMPTS and self.rng.random() < 0.7:
            self._start_attempt(call, self.rng.choice([*self._queues]))
            return
        self._open.remove(call)
        if not call.is_unknown:
            self._never_applied.append(call)

    def _check_response(self, call: Call, outcome: Outcome) -> None:
        if isinstance(outcome, Rejected) and outcome.reason == "request_expired":
            return
        self.stats["calls applied" if isinstance(outcome, Applied) else "calls refused"] += 1
        logged = call.outcome
        if logged is None or (type(logged), logged.revision) != (type(outcome), outcome.revision):
            raise Violation(f"a caller received {outcome}, but the log says {logged}")
        if isinstance(outcome, Applied) and outcome != logged:
            raise Violation("a caller received another result than the committed one")

    def record_outcome(
        self, call: Call, outcome: Outcome, seen: str, machine: StateMachine
    ) -> None:
        """Check the first outcome of a call against the rows `seen` at its place in the log."""
        call.outcome, before = outcome, call.after
        is_waiting = before and before.node in self._queues and not before.future.done()
        if before and is_waiting and before.outcome is None and before.attempts == 1:
            self.violation = "a call overtook its caller's previous call"
        if isinstance(outcome, Applied):
            result = machine.get(TABLE, RESULT_KEY) if call.is_part else outcome.result
            reported, _, time_ms = (result or b"").decode().partition(" ")
        elif call.is_part and (
            call.action in ("large", "revision") or _is_rejected_by_setting(outcome)
        ):
            return  # The message does not say what the call saw.
        else:
            reported = outcome.message.split()[-1]
            time_ms = ""
        if reported != seen:
            self.violation = f"a call saw {reported}, but the rows had {seen}"
        if time_ms:
            if not self._used_ms <= int(time_ms) <= machine.time_ms:
                self.violation = f"a call used the time {time_ms}, after {self._used_ms}"
            self._used_ms = int(time_ms)

    def run(self, seconds: float = 20.0) -> None:
        """Run the world, and check that the nodes end with the same rows."""
        World.run(self, seconds)
        while self._open:
            self.step()
        if any(call.outcome is not None for call in self._never_applied):
            raise Violation("a call that was certainly not applied has an outcome")
        by_index: dict[int, int | None] = {}
        for node in self.nodes:
            fingerprint = node.machine.fingerprints().get(TABLE)
            if by_index.setdefault(node.core.applied_index, fingerprint) != fingerprint:
                raise Violation("the nodes have different rows")


def build_world(seed: int, voters: int, without: str | None) -> CallWorld:
    """Return the world of one seed, optionally without one of CALLS_WITHOUT."""
    parts = NodeComponents(machine=CallMachine)
    upgrade_s = random.Random(seed).uniform(2, 12) if seed % 4 == 0 else 0.0
    return CallWorld(seed, voters, parts=parts, without=without, upgrade_s=upgrade_s)
