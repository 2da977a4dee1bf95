"""Extension tables in the state machine: their effects, and the errors that stop a node."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.errors import StateDefect
from heroctl_core.state.commands import CallExtension
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.extensions import CallStamp, Extension, Refusal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.table_view import TableView
from heroctl_core.state.view import View

NOW_MS = 1_700_000_000_000


class Sender:
    """A state machine whose extension `flags` returns scripted results."""

    def __init__(self, *answers: Any, version: int = 1) -> None:
        self.answers = list(answers)
        self.seen: list[tuple[dict[str, bytes], bytes, CallStamp]] = []
        self.machine = StateMachine()
        self.machine.register([Extension("flags", self._apply, version)])
        self.sent = 0

    def _apply(self, rows: TableView, payload: bytes, stamp: CallStamp) -> Any:
        self.seen.append((dict(rows.items()), payload, stamp))
        return self.answers.pop(0)

    def call(self, *, name: Any = "flags", version: Any = 1, payload: Any = b"x") -> Outcome:
        self.sent += 1
        command = CallExtension(name, version, payload)
        envelope = Envelope(self.sent.to_bytes(16), NOW_MS, "operator", "test", command)
        return self.machine.apply(encode(envelope), Stamp(self.sent, NOW_MS))

    def rows(self) -> dict[str, bytes]:
        return dict(self.machine.view().items("ext-flags"))


def test_call_writes_rows_and_events_at_one_revision() -> None:
    sender = Sender({"b": b"1", "a": b"1"}, {"a": b"2", "b": None, "c": None})
    assert [sender.call(), sender.call()] == [Applied(1), Applied(2)]
    assert sender.rows() == {"a": b"2"}
    events = [event[:3] for event in sender.machine.history.read_after(0, 10)]
    assert events == [(1, "ext-flags", "a"), (1, "ext-flags", "b"),
                      (2, "ext-flags", "a"), (2, "ext-flags", "b")]  # fmt: skip


def test_apply_receives_rows_payload_and_stamp() -> None:
    sender = Sender({"a": b"1"}, {}, version=3)
    sender.call()
    sender.call(version=2, payload=b"y")
    assert sender.seen[1] == ({"a": b"1"}, b"y", CallStamp(2, NOW_MS, 2))


MANY = {f"k{number}": b"" for number in range(limits.TRANSACTION_OPERATIONS + 1)}


@pytest.mark.parametrize(
    ("apply_result", "reason", "message"),
    [
        (Refusal("conflict", "no such flag"), "conflict", "no such flag"),
        (Refusal("nonsense", "no such flag"), "invalid", "no such flag"),
        ({"a": b"1", "b": "text"}, "invalid", "a non-bytes value for b"),
        ({"a": b"1", 7: b""}, "invalid", "must be text"),
        ({"a": b"1", "b\n": b""}, "invalid", "control or invisible"),
        ({"a": b"1", "b": bytes(limits.ROW_BYTES + 1)}, "too_large", "ext-flags b has"),
        (MANY, "too_large", "changes 501 rows at once, the limit is 500"),
    ],
)
def test_rejected_call_has_no_effect(apply_result: Any, reason: str, message: str) -> None:
    sender = Sender(apply_result)
    outcome = sender.call()
    assert isinstance(outcome, Rejected)
    assert (outcome.reason, message in outcome.message) == (reason, True)
    assert sender.rows() == {}
    assert len(sender.machine.history) == 0


@pytest.mark.parametrize(
    "parts", [{"name": 1}, {"name": "No Name"}, {"version": 0}, {"version": "1"}, {"payload": "x"}]
)
def test_malformed_call_is_rejected(parts: dict[str, Any]) -> None:
    outcome = Sender().call(**parts)
    assert isinstance(outcome, Rejected) and outcome.reason == "invalid"


@pytest.mark.parametrize(
    ("parts", "message"),
    [
        ({"name": "other"}, "extension other version 1, which is not registered on this node"),
        ({"version": 2}, "extension flags version 2, which has version 1 on this node"),
        ({}, "extension flags failed at revision 1: IndexError"),
    ],
)
def test_missing_outdated_or_failing_extension_stops_the_node(
    parts: dict[str, Any], message: str
) -> None:
    with pytest.raises(StateDefect, match=message) as caught:
        Sender().call(**parts)
    assert "apply()" in str(caught.value.hint) or "ControlPlane.open" in str(caught.value.hint)


def test_rows_survive_on_a_node_without_their_extension() -> None:
    sender = Sender({"a": b"1"}, {"b": b"2"})
    sender.call()
    plain_machine = StateMachine()
    plain_machine.load(sender.machine.view().rows(), revision=1, epoch=1, time_ms=NOW_MS)
    assert plain_machine.get("ext-flags", "a") == b"1"
    sender.machine.load(plain_machine.view().rows(), revision=1, epoch=1, time_ms=NOW_MS)
    assert sender.call() == Applied(2)
    assert sender.rows() == {"a": b"1", "b": b"2"}


def test_rows_of_a_newer_extension_version_are_not_loaded() -> None:
    """An older version would misread them. An empty table loads regardless of its version."""
    newer = Sender({"a": b"1"}, {}, {"a": None}, version=2)
    newer.call(version=2)
    newer.call(version=1)  # This comes from a node that has not been upgraded yet.
    view = newer.machine.view()
    older = Sender({"b": b"1"})
    older.call()
    message = "rows of extension flags were written by version 2, this node has version 1"
    with pytest.raises(StateDefect, match=message) as caught:
        load(older.machine, view)
    assert "start the node with version 2 or newer" in str(caught.value.hint)
    assert older.rows() == {"b": b"1"}
    plain_machine = StateMachine()
    load(plain_machine, view)
    plain_machine.register(older.machine.extensions)
    with pytest.raises(StateDefect, match=message):
        plain_machine.check_extension_versions()
    newer.call(version=1)
    load(older.machine, newer.machine.view())
    assert older.rows() == {}


def load(machine: StateMachine, view: View) -> None:
    machine.load(view.rows(), revision=1, epoch=1, time_ms=NOW_MS, versions=view.versions)


def test_empty_extension_table_is_omitted_from_views() -> None:
    """Merely registering an extension must not change archives or Raft snapshots."""
    sender = Sender({"a": b"1"}, {"a": None})
    assert "ext-flags" not in sender.machine.view().kinds
    sender.call()
    assert sender.machine.view().kinds[-1] == "ext-flags"
    sender.call()
    assert "ext-flags" not in sender.machine.view().kinds


@pytest.mark.parametrize("name", ["", "Flags", "a b", "-a", "a" * 64, "../a"])
def test_invalid_extension_definition_is_rejected(name: str) -> None:
    """The name must be a valid archive section name."""
    with pytest.raises(ValueError, match="lowercase letters"):
        Extension(name, lambda _rows, _payload, _stamp: {})
    with pytest.raises(ValueError, match="not a positive integer"):
        Extension("flags", lambda _rows, _payload, _stamp: {}, version=0)
    with pytest.raises(ValueError, match="before_save is not a function"):
        Extension("flags", lambda _rows, _payload, _stamp: {}, before_save=None)  # type: ignore[arg-type]
