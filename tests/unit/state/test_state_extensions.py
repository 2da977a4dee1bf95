"""Tables of embedding services: what their rules may do to the state, and what stops a node."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.errors import StateDefect
from heroctl_core.state.commands import CallExtension
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.extensions import CallStamp, Extension, Refusal
from heroctl_core.state.machine import StateMachine, View
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.table_view import TableView

NOW_MS = 1_700_000_000_000


class Sender:
    """A machine whose extension `flags` answers what the test wants."""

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


def test_changes_are_rows_and_events_of_one_revision() -> None:
    """A row is written, replaced or dropped; dropping what is not there does nothing."""
    sender = Sender({"b": b"1", "a": b"1"}, {"a": b"2", "b": None, "c": None})
    assert [sender.call(), sender.call()] == [Applied(1), Applied(2)]
    assert sender.rows() == {"a": b"2"}
    events = [event[:3] for event in sender.machine.history.read_after(0, 10)]
    assert events == [(1, "ext-flags", "a"), (1, "ext-flags", "b"),
                      (2, "ext-flags", "a"), (2, "ext-flags", "b")]  # fmt: skip


def test_apply_sees_the_rows_and_what_all_nodes_know() -> None:
    """The payload, the time of the entry, the revision to come, and the caller's version."""
    sender = Sender({"a": b"1"}, {}, version=3)
    sender.call()
    sender.call(version=2, payload=b"y")
    assert sender.seen[1] == ({"a": b"1"}, b"y", CallStamp(2, NOW_MS, 2))


MANY = {f"k{number}": b"" for number in range(limits.TRANSACTION_OPERATIONS + 1)}


@pytest.mark.parametrize(
    ("answer", "reason", "words"),
    [
        (Refusal("conflict", "no such flag"), "conflict", "no such flag"),
        (Refusal("nonsense", "no such flag"), "invalid", "no such flag"),
        ({"a": b"1", "b": "text"}, "invalid", "no bytes of b"),
        ({"a": b"1", 7: b""}, "invalid", "must be text"),
        ({"a": b"1", "b\n": b""}, "invalid", "control or invisible"),
        ({"a": b"1", "b": bytes(limits.ROW_BYTES + 1)}, "too_large", "ext-flags b has"),
        (MANY, "too_large", "changes 501 rows at once, the limit is 500"),
    ],
)
def test_what_is_refused_has_no_effect(answer: Any, reason: str, words: str) -> None:
    """Neither have the changes beside the one that cannot be."""
    sender = Sender(answer)
    outcome = sender.call()
    assert isinstance(outcome, Rejected)
    assert (outcome.reason, words in outcome.message) == (reason, True)
    assert sender.rows() == {}
    assert len(sender.machine.history) == 0


@pytest.mark.parametrize(
    "parts", [{"name": 1}, {"name": "No Name"}, {"version": 0}, {"version": "1"}, {"payload": "x"}]
)
def test_a_malformed_call_is_refused(parts: dict[str, Any]) -> None:
    """On every node alike, whatever it has registered."""
    outcome = Sender().call(**parts)
    assert isinstance(outcome, Rejected) and outcome.reason == "invalid"


@pytest.mark.parametrize(
    ("parts", "words"),
    [
        ({"name": "other"}, "extension other version 1, which is not registered on this node"),
        ({"version": 2}, "extension flags version 2, which has version 1 on this node"),
        ({}, "extension flags failed at revision 1: IndexError"),
    ],
)
def test_what_no_node_can_apply_stops_it(parts: dict[str, Any], words: str) -> None:
    """The extension is missing, too old, or raises: the defect says which, and what to do."""
    with pytest.raises(StateDefect, match=words) as caught:
        Sender().call(**parts)
    assert "apply()" in str(caught.value.hint) or "ControlPlane.open" in str(caught.value.hint)


def test_rows_stay_without_their_extension() -> None:
    """A machine that does not know it loads them, and hands them on to one that does."""
    sender = Sender({"a": b"1"}, {"b": b"2"})
    sender.call()
    stranger = StateMachine()
    stranger.load(sender.machine.view().rows(), revision=1, epoch=1, time_ms=NOW_MS)
    assert stranger.get("ext-flags", "a") == b"1"
    sender.machine.load(stranger.view().rows(), revision=1, epoch=1, time_ms=NOW_MS)
    assert sender.call() == Applied(2)
    assert sender.rows() == {"a": b"1", "b": b"2"}


def test_rows_of_a_newer_version_are_refused() -> None:
    """An older one would misread them: whoever loads them says both versions and what to do, and
    has its state as before. Without rows there is nothing to misread."""
    newer = Sender({"a": b"1"}, {}, {"a": None}, version=2)
    newer.call(version=2)
    newer.call(version=1)  # of a node that was not restarted yet: the rows stay as they are
    view, older = newer.machine.view(), Sender({"b": b"1"})
    older.call()
    words = "rows of extension flags were written by version 2, this node has version 1"
    with pytest.raises(StateDefect, match=words) as caught:
        load(older.machine, view)
    assert "start the node with version 2 or newer" in str(caught.value.hint)
    assert older.rows() == {"b": b"1"}
    stranger = StateMachine()
    load(stranger, view)
    with pytest.raises(StateDefect, match=words):
        stranger.register(older.machine.extensions)
    newer.call(version=1)
    load(older.machine, newer.machine.view())
    assert older.rows() == {}


def load(machine: StateMachine, view: View) -> None:
    machine.load(view.rows(), revision=1, epoch=1, time_ms=NOW_MS, versions=view.versions)


def test_a_section_without_rows_is_in_no_archive() -> None:
    """So a node that only has it registered writes the archives and dumps that others write."""
    sender = Sender({"a": b"1"}, {"a": None})
    assert "ext-flags" not in sender.machine.view().kinds
    sender.call()
    assert sender.machine.view().kinds[-1] == "ext-flags"
    sender.call()
    assert "ext-flags" not in sender.machine.view().kinds


@pytest.mark.parametrize("name", ["", "Flags", "a b", "-a", "a" * 64, "../a"])
def test_a_name_is_that_of_a_section(name: str) -> None:
    """An extension that cannot be saved cannot be made."""
    with pytest.raises(ValueError, match="lowercase letters"):
        Extension(name, lambda _rows, _payload, _stamp: {})
    with pytest.raises(ValueError, match="not a positive integer"):
        Extension("flags", lambda _rows, _payload, _stamp: {}, version=0)
    with pytest.raises(ValueError, match="before_save is not a function"):
        Extension("flags", lambda _rows, _payload, _stamp: {}, before_save=None)  # type: ignore[arg-type]
