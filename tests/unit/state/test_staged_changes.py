"""The parts of a large call are invisible until its effects commit them together."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import Extension, limits
from heroctl_core.state.commands import CallExtension, Command, PutSetting, StageChanges
from heroctl_core.state.envelope import Envelope, encode, replace_command
from heroctl_core.state.exact_calls import capture_batch, run_batch
from heroctl_core.state.journal import compute_state_fingerprint
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stale, Stamp
from heroctl_core.state.staged_changes import STAGED_CHANGES
from tests.harness.simulation.machine import load_dump

NOW_MS = 1_700_000_000_000


def encode_command(command: Command, number: int = 9) -> bytes:
    return encode(Envelope(number.to_bytes(16), NOW_MS, "ci", "test", command))


def encode_large_call(keys: str) -> list[bytes]:
    """Return one part for each key, and then the effects."""
    leader = StateMachine()
    call = CallExtension("t", 1, b"")
    leader.register([Extension("t", lambda *_: dict.fromkeys(keys, bytes(limits.ROW_BYTES)))])
    proposed = replace_command(encode_command(call, 1), call)
    batch = capture_batch(leader, [proposed], NOW_MS)
    assert batch is not None
    return next(run_batch(batch)).commands


def apply(machine: StateMachine, *commands: bytes) -> Outcome:
    return [machine.apply(command, Stamp(1, NOW_MS)) for command in commands][-1]


def test_watches_backups_and_the_audit_log_see_one_revision() -> None:
    machine = StateMachine()
    (*parts, commit) = encode_large_call("abc")
    journal = machine.ensure_journal()
    assert apply(machine, *parts) == Applied(0)
    assert (len(machine.history), journal.read_after(0).events, machine.size_bytes) == (0, [], 0)
    assert compute_state_fingerprint(0, machine.fingerprints()) == compute_state_fingerprint(0, {})
    assert apply(machine, commit) == Applied(1)
    events = machine.history.read_after(0, 10)
    assert [event[:3] for event in events] == [(1, "ext-t", key) for key in "abc"]
    assert journal.read_after(0).events == events
    assert len(list(machine.audit.iter_newest_first())) == 1
    assert set(machine.fingerprints()) == {"ext-t"}


def test_raft_snapshot_between_parts_keeps_them() -> None:
    machine = StateMachine()
    (first, *rest) = encode_large_call("abc")
    apply(machine, first)
    loaded = load_dump(StateMachine(), machine.dump())
    assert apply(loaded, *rest) == apply(machine, *rest) == Applied(1)
    assert (loaded.count("ext-t"), loaded.size_bytes) == (3, machine.size_bytes)


def test_first_part_discards_an_unfinished_call() -> None:
    machine = StateMachine()
    apply(machine, encode_large_call("ab")[0], *encode_large_call("xy"))
    assert [key for key, _ in machine.view().by_name("ext-t")] == ["x", "y"]


def test_other_command_discards_the_parts() -> None:
    machine = StateMachine()
    (first, *rest) = encode_large_call("abc")
    apply(machine, first, encode_command(PutSetting("s", b"\x01")))
    assert STAGED_CHANGES not in machine.fingerprints()
    assert isinstance(apply(machine, *rest), Stale) and "ext-t" not in machine.fingerprints()


@pytest.mark.parametrize(
    ("offset", "rows"),
    [
        (3, [["c", b""]]),
        (2, [["c", None]]),
        (2, [["", b""]]),
        (2, [["c", bytes(limits.ROW_BYTES + 1)]]),
        (2, [[str(number), b""] for number in range(limits.TRANSACTION_OPERATIONS - 1)]),
    ],
    ids=["gap", "no row", "no key", "large row", "too many rows"],
)
def test_invalid_part_prevents_the_whole_call(offset: int, rows: Any) -> None:
    machine = StateMachine()
    (*parts, commit) = encode_large_call("ab")
    assert isinstance(apply(machine, *parts, encode_command(StageChanges(offset, rows))), Rejected)
    assert isinstance(apply(machine, commit), Stale) and not machine.fingerprints()
