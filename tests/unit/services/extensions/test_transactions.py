"""One part of a transaction may be a call, which is applied with the others or not at all."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from heroctl_core import (
    CallStamp,
    Conflict,
    Denied,
    Extension,
    Invalid,
    Refusal,
    Reply,
    TableView,
    TooLarge,
    limits,
)
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.access_control.authorization import Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.payloads import build_transaction
from heroctl_core.state.commands import CommitEffects
from heroctl_core.state.outcome import Applied, Rejected
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.polling import DEADLINE_S
from tests.harness.watches import actor, take_changes

KEYRING = Keyring.create()


class Node:
    """A catalogue on a shared replicator. `interfere` runs once, during the next `apply`."""

    def __init__(self, replicator: InMemoryReplicator) -> None:
        self.interfere: Callable[[], object] = lambda: None
        self.cp = Catalogue(replicator, lambda: KEYRING, extensions=[Extension("t", self._apply)])
        self.table = self.cp.extensions["t"]

    def _apply(self, rows: TableView, payload: bytes, stamp: CallStamp) -> Any:
        count = int(rows.get("n") or 0) + 1
        interfere, self.interfere = self.interfere, lambda: None
        interfere()
        actions: dict[bytes, Callable[[], object]] = {
            b"add": lambda: Reply({"n": b"%d" % count}, bytes(limits.RESULT_BYTES)),
            b"refuse": lambda: Refusal("conflict", "no"),
            b"revision": lambda: {"n": b"%d" % stamp.revision},
            b"large": lambda: {"a": bytes(150_000), "b": bytes(150_000)},
        }
        return actions[payload]()

    def build(self, payload: bytes, name: str = "key") -> list[Any]:
        return [self.table.call_command(payload), self.cp.secrets.put_command(name, "k", expect=0)]

    def read_state(self) -> tuple[bytes | None, list[str]]:
        return self.table.get("n"), [secret.name for secret in self.cp.secrets.list()]


@pytest.fixture
def nodes(clock: ManualClock) -> Iterator[list[Node]]:
    replicator = InMemoryReplicator(clock)
    replicator.machine.register([Extension("t", lambda *_: {})])
    started = [Node(replicator), Node(replicator)]
    yield started
    for node in started:
        node.cp.calls.close()


@pytest.fixture
def node(nodes: list[Node]) -> Node:
    return nodes[0]


def test_call_and_secret_share_one_revision_and_one_audit_record(node: Node) -> None:
    watch = node.cp.watches.open("")
    written = node.cp.transaction(node.build(b"add"))
    changes = [(change.kind, change.revision) for change in take_changes(watch, 2)]
    assert changes == [("ext-t", written.revision), ("secret", written.revision)]
    [record] = node.cp.audit.list()
    assert record.what == ("call extension t", "put secret key", "put ext-t n")


def test_retry_is_applied_once_and_another_write_cannot_use_its_id(nodes: list[Node]) -> None:
    revisions = {node.cp.transaction(node.build(b"add"), request_id="a").revision for node in nodes}
    assert revisions == {1}
    with pytest.raises(Conflict):
        nodes[0].cp.transaction(nodes[0].build(b"add", "other"), request_id="a")
    assert nodes[0].read_state() == (b"1", ["key"])


def test_failed_expectation_discards_the_changes_of_the_call(node: Node) -> None:
    node.cp.secrets.put("key", "old")
    with pytest.raises(Conflict, match="operation 2"):
        node.cp.transaction(node.build(b"add"))
    assert node.read_state() == (None, ["key"])


@pytest.mark.parametrize(
    ("payload", "error", "message"),
    [
        (b"refuse", Conflict, "operation 2: no"),
        (b"unknown", Invalid, "cannot apply this payload: KeyError.*unknown"),
        (b"revision", Invalid, "cannot read stamp.revision in a transaction"),
        (b"large", TooLarge, "the transaction and the changes of extension t exceed"),
    ],
)
def test_refused_call_discards_the_other_parts(
    node: Node, payload: bytes, error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        node.cp.transaction(reversed(node.build(payload)))
    assert node.read_state() == (None, [])


def test_result_does_not_count_toward_the_size_and_is_not_returned(node: Node) -> None:
    settings = [node.cp.settings.put_command(f"s{n}", "x" * 55_000) for n in range(4)]
    outcome = node.cp.submit(build_transaction([*settings, *node.build(b"add")])).result(DEADLINE_S)
    assert outcome == Applied(1)


def test_stale_call_is_repeated_with_its_transaction(nodes: list[Node]) -> None:
    first, second = nodes
    first.interfere = lambda: second.table.call(b"add")
    assert first.cp.transaction(first.build(b"add")).revision == 2
    assert first.read_state() == (b"2", ["key"])


def test_next_call_does_not_build_on_a_rejected_transaction(node: Node) -> None:
    node.cp.secrets.put("key", "old")
    has_started = threading.Event()
    may_continue = threading.Event()
    node.interfere = lambda: (has_started.set(), may_continue.wait(DEADLINE_S))
    node.cp.submit(node.table.call_command(b"add"))
    assert has_started.wait(DEADLINE_S)
    rejected = node.cp.submit(build_transaction(node.build(b"add")))  # These two share a round.
    last = node.cp.submit(node.table.call_command(b"add"))
    may_continue.set()
    assert isinstance(rejected.result(DEADLINE_S), Rejected)
    assert isinstance(last.result(DEADLINE_S), Applied)
    assert node.table.get("n") == b"2"


def test_second_call_and_ready_made_effects_are_refused(node: Node) -> None:
    with pytest.raises(Invalid, match="only one call"):
        node.cp.transaction([node.table.call_command(b"add")] * 2)
    effects = CommitEffects("t", 1, [["n", b"9"]], None, None, [], None, 0, None, b"", 0)
    with pytest.raises(Invalid, match="only the `apply` function"):
        node.cp.transaction([effects])
    assert node.read_state() == (None, [])


@pytest.mark.parametrize("resource", ["extension", "secret"])
def test_each_part_needs_its_permission(node: Node, resource: str) -> None:
    with pytest.raises(Denied):
        node.cp.transaction(node.build(b"add"), actor=actor(Rule(resource, "*", ("write",))))
    assert node.read_state() == (None, [])


def test_conflict_does_not_name_an_object_that_the_caller_may_not_see(node: Node) -> None:
    node.cp.jobs.put("web", {})
    node.cp.ingress.put("private", host="example.org", job="web", port=80)
    caller = actor(Rule("extension", "*", ("write",)), Rule("job", "*", ("delete",)))
    parts = [node.table.call_command(b"add"), node.cp.jobs.delete_command("web")]
    with pytest.raises(Conflict, match=r"is used by ingress \(hidden\)"):
        node.cp.transaction(parts, actor=caller)
