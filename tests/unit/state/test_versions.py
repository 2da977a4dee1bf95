"""Version history of jobs and secrets, and re-encryption with a new data key."""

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

OLD = b"old key."
NEW = b"new key."


class Sender:
    """A state machine whose time advances with each command."""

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
        """Return the version numbers of the history, followed by the current one."""
        row = self.row(kind, name)
        return [unpack(data)["version"] for data in row.get("history", [])] + [row["version"]]


def job(number: int, size: int = 0, **labels: str) -> PutJob:
    return PutJob("web", pack({"n": number, "x": "x" * size}), labels)


def sealed(key: bytes, text: bytes) -> bytes:
    return b"\x01" + key + text


def test_put_keeps_a_limited_history() -> None:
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


def test_unchanged_put_adds_a_revision_but_no_version() -> None:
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
    ("sizes", "kept"),
    [
        ([5000] * 5, [2, 3, 4, 5]),  # 16 KiB hold three earlier versions.
        ([50_000] * 3, [2, 3]),  # The previous version is kept regardless of its size.
        ([120_000] * 2, [2]),  # It is dropped if the row cannot hold both.
    ],
)
def test_history_is_limited_in_bytes(sizes: list[int], kept: list[int]) -> None:
    """The history never causes a job that fits by itself to be rejected."""
    sender = Sender()
    for number, size in enumerate(sizes):
        assert isinstance(sender.send(job(number, size)), Applied)
    assert sender.versions() == kept


def test_large_status_displaces_the_history() -> None:
    sender = Sender()
    sender.send(job(1, 60_000))
    sender.send(job(2, 60_000))
    status = pack({"x": "x" * 90_000})
    assert isinstance(sender.send(PutJobStatus("web", status)), Applied)
    assert sender.versions() == [2]
    assert sender.row()["status"] == status


def test_revert_creates_a_new_version_and_keeps_the_status() -> None:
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
def test_revert_to_a_missing_version_is_rejected(
    command: Command, reason: str, message: str
) -> None:
    sender = Sender()
    sender.send(job(1))
    sender.send(PutSecret("db", b"sealed", {}))
    assert sender.send(command) == Rejected(reason, message, 2)


def test_version_1_commands_keep_no_history() -> None:
    """Replaying an old log must produce the same rows as when it was written."""
    sender = Sender()
    for number in (1, 1, 2):
        sender.send(job(number), rules=1)
    assert "history" not in sender.row()
    assert sender.row()["version"] == 3


def test_reseal_covers_all_versions_without_a_revision_or_event() -> None:
    sender = Sender()
    for text in (b"1", b"2"):
        sender.send(PutSecret("db", sealed(OLD, text), {"owner": "x"}))
    before = sender.row("secrets", "db")
    reseal = ResealSecret("db", [sealed(NEW, b"2'"), sealed(NEW, b"1'")], expect=2)
    assert isinstance(sender.send(reseal), Applied)
    after = sender.row("secrets", "db")
    assert after["sealed"] == sealed(NEW, b"2'")
    assert unpack(after["history"][0])["sealed"] == sealed(NEW, b"1'")
    assert {**after, "sealed": 0, "history": 0} == {**before, "sealed": 0, "history": 0}
    assert [event[0] for event in sender.machine.history.read_after(0, 100)] == [1, 2]
    sender.send(PutSecret("db", sealed(NEW, b"3"), {}))
    late = sender.send(reseal)
    assert isinstance(late, Rejected) and late.reason == "conflict"
    short = sender.send(ResealSecret("db", [sealed(NEW, b"3")], expect=4))
    assert isinstance(short, Rejected) and short.message == "secret db has 3 versions"


def test_reseal_cannot_leave_an_earlier_version_under_a_retired_data_key() -> None:
    """That version could not be read or reverted to after the key is removed."""
    sender = Sender()
    for text in (b"1", b"2"):
        sender.send(PutSecret("db", sealed(OLD, text), {}))
    sender.send(CloseKeyring(b"both keys", NEW))
    outcome = sender.send(ResealSecret("db", [sealed(NEW, b"2"), sealed(OLD, b"1")]))
    assert outcome == Rejected(
        "conflict", "secret db was sealed by a data key that has been replaced", 3
    )


def test_retired_data_key_cannot_encrypt_new_values() -> None:
    """Such a value would be lost when the key is removed."""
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
            "secret db was sealed by a data key that has been replaced",
        )
    assert isinstance(sender.send(PutSecret("db", sealed(NEW, b"2"), {})), Applied)
    sender.send(PutKeyring(b"three keys"))
    assert isinstance(sender.send(PutSecret("db", sealed(OLD, b"3"), {})), Applied)
