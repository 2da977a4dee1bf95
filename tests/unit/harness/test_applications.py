"""Tests that AppliedCommands detects duplicate, divergent and missing effects."""

from __future__ import annotations

from heroctl_core.base import codec
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied, Stamp
from tests.harness.simulation.machine import AppliedCommands, WatchedMachine
from tests.harness.simulation.weakened import NonDeduplicatingMachine

ONE = bytes([1]) * 16
TWO = bytes([2]) * 16


def put(request_id: bytes, number: int, key: str = "web") -> bytes:
    """Encode a command that writes a job."""
    return encode(Envelope(request_id, 1_000, "sim", "sim", PutJob(key, codec.pack(number), {})))


def watched(seen: AppliedCommands, kind: type[WatchedMachine] = WatchedMachine) -> WatchedMachine:
    """Return a state machine that reports to `seen`."""
    machine = kind()
    machine.watched = seen
    return machine


def test_same_log_on_two_machines_is_no_violation() -> None:
    seen = AppliedCommands()
    for machine in (watched(seen), watched(seen)):
        for index, commands in ((2, [put(ONE, 1), put(ONE, 1)]), (3, [put(TWO, 2), put(ONE, 1)])):
            for command in commands:
                machine.apply(command, Stamp(index, 1_000))
    assert seen.violation is None
    assert (seen.value_at("web", 0), seen.value_at("web", 1), seen.value_at("web", 9)) == (
        None,
        1,
        2,
    )


def test_request_applied_twice_is_detected() -> None:
    seen = AppliedCommands()
    machine = watched(seen, NonDeduplicatingMachine)
    machine.apply(put(ONE, 1), Stamp(2, 1_000))
    machine.apply(put(ONE, 1), Stamp(5, 1_000))
    assert "took effect twice" in str(seen.violation)


def test_differing_outcome_on_another_node_is_detected() -> None:
    seen = AppliedCommands()
    watched(seen).apply(put(ONE, 1), Stamp(2, 1_000))
    other = watched(seen)
    other.load([], revision=5, epoch=1, time_ms=0)
    other.apply(put(ONE, 1), Stamp(2, 1_000))
    assert "elsewhere" in str(seen.violation)


def test_acknowledged_write_must_match_its_applied_revision() -> None:
    seen = AppliedCommands()
    watched(seen).apply(put(ONE, 1), Stamp(2, 1_000))
    assert seen.acknowledge(ONE, Applied(1)) is None
    assert "it was 1" in str(seen.acknowledge(ONE, Applied(2)))
    assert "had no effect" in str(seen.acknowledge(TWO, Applied(2)))
