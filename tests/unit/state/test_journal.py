"""The change journal that feeds continuous backup: complete, bounded and off by default."""

from __future__ import annotations

from itertools import count

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack_canonical
from heroctl_core.state import journal
from heroctl_core.state.cluster_commands import CommitRestore, PutBackupRecord, StageRows
from heroctl_core.state.commands import (
    AppendMetrics,
    Command,
    DeleteJob,
    PutJob,
    PutKeyring,
    PutSecret,
    ResealSecret,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.events import Event
from heroctl_core.state.journal import Journal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp

T0 = 1_780_000_000_000
JOB = PutJob("web", pack_canonical({}), {})
SEALED = b"\x01" + b"1" * 8
_ids = count(1)


def machine_with_journal() -> StateMachine:
    machine = StateMachine()
    machine.journal = Journal(0)
    return machine


def apply(machine: StateMachine, *commands: Command) -> None:
    for number, command in enumerate(commands):
        envelope = Envelope(next(_ids).to_bytes(16), T0, "root", "test", command)
        assert isinstance(machine.apply(encode(envelope), Stamp(1, T0 + number)), Applied)


def read_journal(machine: StateMachine, after: int = 0) -> list[tuple[int, int, str]]:
    """Return the revision, milliseconds since T0, and key of each journaled change."""
    assert machine.journal is not None
    events, times = machine.journal.read_after(after)
    return [
        (revision, time_ms - T0, f"{kind}/{key}")
        for (revision, kind, key, _, _), time_ms in zip(events, times, strict=True)
    ]


def event(revision: int, row: bytes = b"row") -> Event:
    return (revision, "jobs", f"j{revision}", row, False)


def test_journal_includes_keyring_changes_but_not_metrics() -> None:
    """Without the keyring and re-encrypted secrets, no secret would decrypt after a rotation.

    Metrics and backup records are not part of change segments.
    """
    machine = machine_with_journal()
    samples = AppendMetrics([["cpu", {}, [[T0, 1.0]]]])
    apply(machine, PutKeyring(b"wrapped"), PutSecret("pw", SEALED, {}), samples)
    apply(machine, PutBackupRecord("run/1", b"\x80"), ResealSecret("pw", [SEALED + b"2"]), JOB)
    assert read_journal(machine) == [
        (1, 0, "keyring/keyring"),
        (2, 1, "secrets/pw"),
        (5, 2, "secrets/pw"),  # The state's time never decreases.
        (6, 2, "jobs/web"),
    ]
    assert read_journal(machine, 5) == [(6, 2, "jobs/web")]
    assert [event[:3] for event in machine.history.read_after(0, 10)] == [
        (2, "secrets", "pw"),
        (6, "jobs", "web"),
    ]


def test_journal_restarts_when_the_state_is_replaced() -> None:
    machine = machine_with_journal()
    apply(machine, JOB, StageRows("r", "", []), CommitRestore("r", 0, T0, {}, paused=True))
    assert (
        read_journal(machine) == [] and machine.journal is not None and machine.journal.floor == 3
    )
    apply(machine, JOB)
    assert read_journal(machine) == [(4, 2, "jobs/web")]
    machine.load([], revision=9, epoch=1, time_ms=T0)
    assert read_journal(machine) == [] and machine.journal.floor == 9
    machine.journal = None
    apply(machine, JOB, DeleteJob("web"))
    assert machine.journal is None, "nobody asked for it"


def test_journal_drops_its_oldest_whole_revisions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "JOURNAL_BYTES", 100_000)
    monkeypatch.setattr(journal, "_STEP_BYTES", 5000)
    held = Journal(0)
    for revision in range(1, 1001):
        held.append_events(T0, [event(revision, bytes(300))] * 2)
        kept = [item[0] for item in held.read_after(held.floor).events]
        assert kept[::2] == kept[1::2] == [*range(held.floor + 1, revision + 1)]
        assert len(kept) <= 212 and (held.floor == 0 or len(kept) >= 188)
    held.append_events(T0, [event(1001, bytes(200_000))])
    assert held.read_after(0).events == [] and held.floor == 1001, "one that is too large alone"


def test_on_full_is_called_per_16_mib_of_unread_changes() -> None:
    calls: list[int] = []
    full = Journal(0, on_full=lambda: calls.append(revision))
    for revision in range(1, 41):
        full.append_events(T0, [event(revision, bytes(limits.MIB))])
        if revision == 20:
            full.read_after(0)
    assert calls == [16, 36]
