"""A command is either refused with a clear error, or it is harmless.

Harmless means that it can be replicated, applied, dumped, listed, rendered, archived, verified and
restored. tests/property/test_compiled.py runs this file on the compiled build too.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core import limits
from heroctl_core.base.codec import pack
from heroctl_core.errors import CommandRejected, Conflict, NotApplied
from heroctl_core.raft.log.entries import REGULAR
from heroctl_core.raft.members.compatibility import find_compatibility_error
from heroctl_core.recovery.applying.online_target import build_staging_commands
from heroctl_core.recovery.planning.content import read_content
from heroctl_core.recovery.restore_tests.checks import (
    ExpectedState,
    examine_archive,
    verify_restored_state,
)
from heroctl_core.server import documents, wire
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.state import commands as c
from heroctl_core.state.cluster_commands import (
    AbortRestore,
    CommitRestore,
    PutSharedConfig,
    StageRows,
)
from heroctl_core.state.command_kinds import KINDS, from_operation
from heroctl_core.state.envelope import SCHEMA, decode
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.names import find_name_error
from heroctl_core.state.outcome import Applied, Outcome, Stamp
from heroctl_core.state.view import View
from tests.harness.clock import ManualClock
from tests.harness.fuzzers.hostile_values import (
    ENCODABLE,
    HOSTILE,
    iter_paths,
    make_nested,
    replace_at,
)
from tests.harness.in_memory.memory_node import KEY, MemoryNode
from tests.harness.in_memory.raft_bench import members
from tests.harness.samples.example_commands import (
    EXAMPLE_BODIES,
    KEYRING,
    NOTES,
    NOW_MS,
    apply_unchecked,
    example_machine,
    load_dump,
)

SIZE_LIMITS = (limits.NAME_BYTES, limits.BACKUP_RECORD_BYTES, limits.ROW_BYTES, limits.ENTRY_BYTES)
sizes = st.builds(int.__add__, st.sampled_from(SIZE_LIMITS), st.integers(-200, 2))
texts = (
    st.text(st.characters(), max_size=4)
    | st.text(st.characters(categories=["Cs"]), min_size=1, max_size=2)
    | sizes.map("x".__mul__)
)
numbers = (
    st.builds(int.__add__, st.sampled_from([0, 2**31, 2**63, -(2**63), 2**64]), st.integers(-2, 2))
    | st.integers(0, 2**64)
    | st.floats()
)
nestings = st.builds(
    make_nested, st.integers(30, 35) | st.integers(900, 1020), st.sampled_from([None, "a"])
)
contents = st.sampled_from(list(ENCODABLE)).map(ENCODABLE.get) | sizes.map("x".__mul__)
encoded = (
    st.binary(max_size=4)
    | sizes.map(bytes)
    | contents.map(pack)
    | contents.map(lambda value: pack({"a": value}))
)
anything = st.sampled_from(list(HOSTILE)).map(HOSTILE.get) | nestings
# Values of a field's own type get past the type check, where the harder cases are.
SAME_TYPE: dict[type, st.SearchStrategy[Any]] = {
    str: texts,
    int: numbers,
    float: numbers,
    type(None): numbers,
    bytes: encoded,
    dict: st.dictionaries(
        texts | st.integers() | st.binary(max_size=1), texts | numbers, max_size=2
    ),
}
POSITIONS = [(kind, path) for kind in KINDS for path in iter_paths(EXAMPLE_BODIES[kind])]
# Only the node creates these, and only a key can distinguish them from noise.
CIPHER_FIELDS = ("sealed", "wrapped", "data_key")


def keep_cipher_text_genuine(kind: int, body: list[Any]) -> list[Any]:
    """Put real cipher text back wherever a body has other bytes."""
    if kind == c.Transaction.kind and type(body[0]) is list:
        return [[_keep_operation_genuine(operation) for operation in body[0]]]
    body = body.copy()
    for position, field in enumerate(KINDS[kind].__match_args__):
        value = body[position]
        genuine = EXAMPLE_BODIES[kind][position]
        if field in CIPHER_FIELDS and isinstance(value, bytes | bytearray):
            is_put = kind in (c.PutSecret.kind, c.PutSecretValue.kind)
            is_secret = is_put and find_name_error(body[0]) is None
            body[position] = KEYRING.seal(body[0], b"value") if is_secret else genuine
        elif field in CIPHER_FIELDS and type(value) is list is type(genuine):
            body[position] = [genuine[0] if isinstance(v, bytes | bytearray) else v for v in value]
    return body


def _keep_operation_genuine(operation: Any) -> Any:
    match operation:
        case [c.PutSecret.kind, [_, _, _, _] as body]:
            return [operation[0], keep_cipher_text_genuine(c.PutSecret.kind, body)]
    return operation


@st.composite
def hostile_commands(draw: st.DrawFn) -> tuple[str, Callable[[], c.Command]]:
    """Draw the example of any kind with one value replaced.

    Return the position and a function that gives the command, which may be impossible to print.
    """
    kind, path = draw(st.sampled_from(POSITIONS))
    body = original = EXAMPLE_BODIES[kind]
    for key in path:
        original = original[key]
    value = draw(SAME_TYPE.get(type(original), anything) if draw(st.booleans()) else anything)
    body = keep_cipher_text_genuine(kind, replace_at(body, path, value))
    return f"{KINDS[kind].__name__} at {path}", lambda: from_operation([kind, body])


def create_machine_for(command: c.Command) -> StateMachine:
    """Return the example state, without its running restore if that would reject `command`."""
    machine = example_machine()
    if isinstance(command, PutSharedConfig):
        abort = apply_unchecked(machine, AbortRestore.kind, EXAMPLE_BODIES[AbortRestore.kind])
        assert isinstance(abort, Applied)
    return machine


class RecordingNode(MemoryNode):
    """A node in memory that keeps what it proposes, and knows which voters have what."""

    def __init__(self, directory: Path, machine: StateMachine) -> None:
        super().__init__(directory, clock=ManualClock(NOW_MS), extensions=[NOTES])
        self.replicator.machine = machine
        self.proposed: list[bytes] = []
        self._propose = self.replicator.propose
        self.replicator.propose = self._record  # type: ignore[method-assign]

    def _record(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        if refusal := find_compatibility_error(
            command, members("a"), {"a": SCHEMA}, {"a": {"notes": 1}}
        ):
            raise refusal
        future = self._propose(command, request_id)
        # The leader refuses a request for another holder's lock before it reaches the log.
        if not isinstance(future.exception(), Conflict):
            self.proposed.append(command)
        return future


def check_replication(node: RecordingNode, command: c.Command, outcome: Outcome) -> None:
    [envelope] = node.proposed
    assert decode(envelope).command == command
    entry = bytes([REGULAR]) + pack([NOW_MS, [envelope]])
    assert len(entry) <= limits.ENTRY_BYTES
    replica = create_machine_for(command)
    assert replica.apply(envelope, Stamp(2, NOW_MS)) == outcome
    reloaded = load_dump(replica.dump())
    assert reloaded.fingerprints() == node.replicator.machine.fingerprints()
    assert reloaded.apply(envelope, Stamp(3, NOW_MS)) == outcome  # A retry has no second effect.


def check_rendering(node: MemoryNode) -> None:
    kinds = [node.jobs, node.secrets, node.settings, node.ingress, node.nodes, node.locks]
    kinds += [node.tasks, node.acl.policies, node.acl.roles, node.acl.tokens]
    values = [value for kind in kinds for value in kind.list()]
    values += node.extensions["notes"].list()
    values += [node.secrets.get(item.name) for item in node.secrets.list()]
    rendered = [documents.serialize_resource(value) for value in values]
    for series in node.metrics.list():
        rendered += [
            documents.serialize_series(s, with_samples=True)
            for s in node.metrics.get(series.series)
        ]
    json.loads(wire.encode([rendered, node.status().to_json(OPERATOR)]), parse_constant=pytest.fail)
    node.backups.runs()


def check_backup(node: MemoryNode, directory: Path) -> None:
    path = directory / "snapshot.tar.gz"
    assert node.snapshot.save(path, overwrite=True).warning is None
    examined = examine_archive(path, [KEY])
    assert isinstance(examined, ExpectedState), examined
    with open_archive(path, [KEY]) as archive:
        content = read_content(archive, [KEY])
    restored = restore_online(content.view, directory)
    checks = verify_restored_state(restored, examined.rows, content.keyring)
    assert [check for check in checks if not check.passed] == []


def restore_online(view: View, directory: Path) -> View:
    target = MemoryNode(directory, clock=ManualClock(NOW_MS), extensions=[NOTES])
    kinds = [kind for kind in view.kinds if view.count(kind)]
    fingerprints = {kind: view.fingerprint(kind).to_bytes(32) for kind in kinds}
    commands: list[c.Command] = [StageRows("r", "", [])]
    commands += [
        item for kind in kinds for item in build_staging_commands("r", kind, view.items(kind))
    ]
    commands.append(CommitRestore("r", view.revision, view.time_ms, fingerprints))
    for command in commands:
        assert isinstance(target.submit(command).result(), Applied)
    return target.view()


def check_refused_or_harmless(command: c.Command, directory: Path) -> Outcome | None:
    """Return the outcome of a harmless command, or None for one that was not proposed."""
    node = RecordingNode(directory, create_machine_for(command))
    fingerprints = node.replicator.machine.fingerprints()
    try:
        # A node chooses between these commands.
        if isinstance(command, c.CallExtension | c.CommitEffects | c.StageChanges):
            outcome = node._command_writer.submit(command, OPERATOR).result()
        else:
            outcome = node.submit(command).result()
    except (CommandRejected, NotApplied) as error:
        assert node.proposed == []
        assert node.replicator.machine.fingerprints() == fingerprints
        assert 0 < len(error.message.encode()) <= 4 * limits.REJECTION_CHARACTERS
        return None
    check_replication(node, command, outcome)
    wire.encode([documents.serialize_resource(record) for record in node.audit.list()])
    if isinstance(outcome, Applied):
        check_rendering(node)
        assert find_violations(node.view()) == []
        check_backup(node, directory)
    return outcome


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("validation")


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: KINDS[kind].__name__)
def test_every_kind_has_an_example_that_applies(kind: int, directory: Path) -> None:
    """A new command kind fails here until tests/harness/samples/example_commands.py has an
    example."""
    command = from_operation([kind, EXAMPLE_BODIES[kind]])
    assert isinstance(check_refused_or_harmless(command, directory), Applied)


@pytest.mark.slow
@settings(max_examples=3 * settings().max_examples)
@given(case=hostile_commands())
def test_command_is_refused_or_harmless(
    directory: Path, case: tuple[str, Callable[[], c.Command]]
) -> None:
    _, make_command = case
    check_refused_or_harmless(make_command(), directory)
