"""Former versions of jobs and secrets, what leaves them alone, and the change of their data key."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack, unpack
from heroctl_core.state.commands import (
    CloseKeyring,
    Command,
    PutJob,
    PutJobStatus,
    PutKeyring,
    PutSecret,
    ResealSecret,
    RevertJob,
    RevertSecret,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

OLD, NEW = b"old key.", b"new key."


class Sender:
    """Sends commands at a time that rises with each."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.sent = 0

    def send(self, command: Command, *, rules: int | None = None) -> Outcome:
        self.sent += 1
        envelope = encode(Envelope(self.sent.to_bytes(16), 0, "operator", "test", command))
        if rules is not None:
            parts = unpack(envelope)
            envelope = pack([parts[0], rules, *parts[2:]])
        outcome = self.machine.apply(envelope, Stamp(self.sent, self.sent))
        assert find_violations(self.machine.view()) == []
        return outcome

    def row(self, kind: str = "jobs", name: str = "web") -> dict[str, Any]:
        fields: dict[str, Any] = unpack(self.machine.get(kind, name) or b"")
        return fields

    def versions(self, kind: str = "jobs", name: str = "web") -> list[int]:
        """The numbers of the former versions and of the one that counts."""
        row = self.row(kind, name)
        return [unpack(data)["version"] for data in row.get("history", [])] + [row["version"]]


def job(number: int, size: int = 0, **labels: str) -> PutJob:
    return PutJob("web", pack({"n": number, "x": "x" * size}), labels)


def sealed(key: bytes, text: bytes) -> bytes:
    return b"\x01" + key + text


def test_a_put_keeps_what_it_replaces() -> None:
    """Spec, labels and when they were written; the oldest goes when there are too many."""
    sender = Sender()
    for number in range(limits.HISTORY_VERSIONS + 3):
        sender.send(job(number, team=str(number)))
    assert sender.versions() == [*range(3, limits.HISTORY_VERSIONS + 4)]
    oldest = unpack(sender.row()["history"][0])
    assert oldest == {
        "labels": {"team": "2"},
        "modified_ms": 3,
        "revision": 3,
        "spec": job(2).spec,
        "version": 3,
    }


def test_a_put_that_changes_nothing_is_no_version() -> None:
    """It is a write all the same: whoever expects the revision of before meets a conflict."""
    sender = Sender()
    sender.send(job(1))
    sender.send(job(2))
    assert sender.send(job(2)) == Applied(3)
    row = sender.row()
    assert sender.versions() == [1, 2]
    assert (row["revision"], row["modified_ms"]) == (3, 2)
    sender.send(job(2, team="a"))
    assert sender.versions() == [1, 2, 3], "labels are part of a version"


@pytest.mark.parametrize(
    ("sizes", "left"),
    [
        ([5000] * 5, [2, 3, 4, 5]),  # 16 KiB hold three beside the one that counts
        ([50_000] * 3, [2, 3]),  # the last one is kept whatever its size,
        ([120_000] * 2, [2]),  # when the row has room for both
    ],
)
def test_history_is_bounded_in_bytes(sizes: list[int], left: list[int]) -> None:
    """And never makes a job too large that would fit alone."""
    sender = Sender()
    for number, size in enumerate(sizes):
        assert isinstance(sender.send(job(number, size)), Applied)
    assert sender.versions() == left


def test_a_status_leaves_no_room_for_history_before_it_is_refused() -> None:
    """What was observed now counts for more than what was wanted once."""
    sender = Sender()
    sender.send(job(1, 60_000))
    sender.send(job(2, 60_000))
    status = pack({"x": "x" * 90_000})
    assert isinstance(sender.send(PutJobStatus("web", status)), Applied)
    assert sender.versions() == [2]
    assert sender.row()["status"] == status


def test_a_former_version_comes_back_as_a_new_one() -> None:
    """The one before, or any that is kept; the status stays what it is."""
    sender = Sender()
    for number in (1, 2, 3):
        sender.send(job(number, team=str(number)))
    sender.send(PutJobStatus("web", b"\x80"))
    assert isinstance(sender.send(RevertJob("web")), Applied)
    assert (sender.row()["spec"], sender.row()["labels"]) == (job(2).spec, {"team": "2"})
    assert isinstance(sender.send(RevertJob("web", 1, expect=5)), Applied)
    row = sender.row()
    assert (row["spec"], row["status"], sender.versions()) == (
        job(1).spec,
        b"\x80",
        [1, 2, 3, 4, 5],
    )


@pytest.mark.parametrize(
    ("command", "reason", "message"),
    [
        (RevertJob("ghost"), "not_found", "job ghost does not exist"),
        (RevertJob("web"), "not_found", "job web has no former version"),
        (RevertJob("web", 7), "not_found", "job web has no former version 7"),
        (RevertJob("web", 1, expect=9), "conflict", "job web is at revision 1, not at 9"),
        (RevertSecret("db"), "not_found", "secret db has no former version"),
    ],
)
def test_what_is_not_kept_cannot_come_back(command: Command, reason: str, message: str) -> None:
    """The refusal says what is missing."""
    sender = Sender()
    sender.send(job(1))
    sender.send(PutSecret("db", b"sealed", {}))
    assert sender.send(command) == Rejected(reason, message, 2)


def test_commands_of_the_first_rules_keep_nothing() -> None:
    """Their log must give the rows that it gave when it was written."""
    sender = Sender()
    for number in (1, 1, 2):
        sender.send(job(number), rules=1)
    assert "history" not in sender.row()
    assert sender.row()["version"] == 3


def test_a_secret_is_sealed_anew_with_its_former_versions() -> None:
    """Neither revision nor version changes, and watchers hear nothing."""
    sender = Sender()
    for text in (b"1", b"2"):
        sender.send(PutSecret("db", sealed(OLD, text), {"owner": "x"}))
    before = sender.row("secrets", "db")
    anew = ResealSecret("db", [sealed(NEW, b"2'"), sealed(NEW, b"1'")], expect=2)
    assert isinstance(sender.send(anew), Applied)
    after = sender.row("secrets", "db")
    assert after["sealed"] == sealed(NEW, b"2'")
    assert unpack(after["history"][0])["sealed"] == sealed(NEW, b"1'")
    assert {**after, "sealed": 0, "history": 0} == {**before, "sealed": 0, "history": 0}
    assert [event[0] for event in sender.machine.history.read_after(0, 100)] == [1, 2]
    sender.send(PutSecret("db", sealed(NEW, b"3"), {}))
    late = sender.send(anew)
    assert isinstance(late, Rejected) and late.reason == "conflict"
    short = sender.send(ResealSecret("db", [sealed(NEW, b"3")], expect=4))
    assert isinstance(short, Rejected) and short.message == "secret db has 3 versions"


def test_a_data_key_that_is_replaced_seals_nothing_more() -> None:
    """Not by a put and not by a late sealing anew: the value would be lost with its key."""
    sender = Sender()
    sender.send(PutKeyring(b"both keys"))
    sender.send(PutSecret("db", sealed(OLD, b"1"), {}))
    sender.send(CloseKeyring(b"both keys", NEW))
    for command in (
        PutSecret("db", sealed(OLD, b"2"), {}),
        ResealSecret("db", [sealed(OLD, b"2")]),
    ):
        outcome = sender.send(command)
        assert isinstance(outcome, Rejected)
        assert (outcome.reason, outcome.message) == (
            "conflict",
            "secret db was sealed by a data key that is replaced",
        )
    assert isinstance(sender.send(PutSecret("db", sealed(NEW, b"2"), {})), Applied)
    sender.send(PutKeyring(b"three keys"))
    assert isinstance(sender.send(PutSecret("db", sealed(OLD, b"3"), {})), Applied)
