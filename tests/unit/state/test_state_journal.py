"""The journal of changes that continuous backup takes: complete, bounded, off by default."""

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


def noting() -> StateMachine:
    machine = StateMachine()
    machine.journal = Journal(0)
    return machine


def apply(machine: StateMachine, *commands: Command) -> None:
    for number, command in enumerate(commands):
        envelope = Envelope(next(_ids).to_bytes(16), T0, "root", "test", command)
        assert isinstance(machine.apply(encode(envelope), Stamp(1, T0 + number)), Applied)


def noted(machine: StateMachine, after: int = 0) -> list[tuple[int, int, str]]:
    """Revision, milliseconds since T0, and what was changed."""
    assert machine.journal is not None
    events, times = machine.journal.read_after(after)
    return [
        (revision, time_ms - T0, f"{kind}/{key}")
        for (revision, kind, key, _, _), time_ms in zip(events, times, strict=True)
    ]


def event(revision: int, row: bytes = b"row") -> Event:
    return (revision, "jobs", f"j{revision}", row, False)


def test_it_has_what_a_backup_needs_and_watchers_do_not_get() -> None:
    """The keyring, and secrets that were sealed anew: without them no secret opens after a
    rotation. Not samples and backup records, which are in no piece."""
    machine = noting()
    samples = AppendMetrics([["cpu", {}, [[T0, 1.0]]]])
    apply(machine, PutKeyring(b"wrapped"), PutSecret("pw", SEALED, {}), samples)
    apply(machine, PutBackupRecord("run/1", b"\x80"), ResealSecret("pw", [SEALED + b"2"]), JOB)
    assert noted(machine) == [
        (1, 0, "keyring/keyring"),
        (2, 1, "secrets/pw"),
        (5, 2, "secrets/pw"),  # of the state's time, which never goes back
        (6, 2, "jobs/web"),
    ]
    assert noted(machine, 5) == [(6, 2, "jobs/web")]
    assert [event[:3] for event in machine.history.read_after(0, 10)] == [
        (2, "secrets", "pw"),
        (6, "jobs", "web"),
    ]


def test_it_begins_anew_when_the_state_is_replaced() -> None:
    """By an archive or by a restore into the running cluster: how the rows came to be is not known,
    and the floor says so."""
    machine = noting()
    apply(machine, JOB, StageRows("r", "", []), CommitRestore("r", 0, T0, {}, paused=True))
    assert noted(machine) == [] and machine.journal is not None and machine.journal.floor == 3
    apply(machine, JOB)
    assert noted(machine) == [(4, 2, "jobs/web")]
    machine.load([], revision=9, epoch=1, time_ms=T0)
    assert noted(machine) == [] and machine.journal.floor == 9
    machine.journal = None
    apply(machine, JOB, DeleteJob("web"))
    assert machine.journal is None, "nobody asked for it"


def test_the_oldest_changes_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is held is bounded, whole revisions go, and nothing above the floor is missing."""
    monkeypatch.setattr(limits, "JOURNAL_BYTES", 100_000)
    monkeypatch.setattr(journal, "_STEP_BYTES", 5000)
    held = Journal(0)
    for revision in range(1, 1001):
        held.append_events(T0, [event(revision, bytes(300))] * 2)
        kept = [each[0] for each in held.read_after(held.floor).events]
        assert kept[::2] == kept[1::2] == [*range(held.floor + 1, revision + 1)]
        assert len(kept) <= 212 and (held.floor == 0 or len(kept) >= 188)
    held.append_events(T0, [event(1001, bytes(200_000))])
    assert held.read_after(0).events == [] and held.floor == 1001, "one that is too large alone"


def test_who_writes_changes_away_hears_when_there_are_many() -> None:
    """Once for each 16 MiB, counted anew when they are taken."""
    calls: list[int] = []
    full = Journal(0, on_full=lambda: calls.append(revision))
    for revision in range(1, 41):
        full.append_events(T0, [event(revision, bytes(limits.MIB))])
        if revision == 20:
            full.read_after(0)
    assert calls == [16, 36]
