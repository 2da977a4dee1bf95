"""The release of a contended lock and its next acquisition share one log entry."""

from __future__ import annotations

import itertools
from concurrent.futures import Future

import pytest

from heroctl_core import limits
from heroctl_core.errors import Conflict
from heroctl_core.raft.interface import Renewal, Waiter
from heroctl_core.raft.leases.handoffs import HANDOFF_S
from heroctl_core.raft.leases.manager import find_holder
from heroctl_core.raft.leases.waiter_ids import (
    compute_lease_prefix,
    make_turn_request,
    make_waiter_id,
)
from heroctl_core.state.commands import Command, PutJob
from heroctl_core.state.envelope import SCHEMA, Envelope, encode
from heroctl_core.state.lock_commands import DropLocks, TakeLock
from heroctl_core.state.outcome import Applied, Outcome
from tests.harness.in_memory.raft_bench import RaftBench
from tests.harness.simulation.lock_queue import HANDOFF, list_lock_commands

LOCK = "invoices"


class Line:
    """Three nodes led by a. Waiter 0 holds the lock, and the waiters 1 to 4 are in its queue."""

    def __init__(self) -> None:
        self.bench = RaftBench()
        self._ids = itertools.count(1)
        self.leader = self.bench.start_cluster()
        for node in self.bench.nodes.values():
            node.schemas.update(dict.fromkeys("abc", SCHEMA))
        self.take(0)
        self.turns: dict[int, Future[Renewal]] = {}
        for number in range(1, 5):
            session = bytes([number] * 8)
            waiter = Waiter(make_waiter_id(session, 0), LOCK, f"waiter-{number}", 100 - number)
            poll = self.leader.admin_requests.renew_leases([make_turn_request(session)], [waiter])
            self.turns[number] = poll
        self.bench.run(0.02)

    def encode(self, command: Command) -> tuple[bytes, bytes]:
        request_id = next(self._ids).to_bytes(16)
        return encode(Envelope(request_id, 1_700_000_000_000, "ci", "t", command)), request_id

    def propose(self, command: Command, node: str = "a") -> Future[Outcome]:
        outcome = self.bench.nodes[node].propose(*self.encode(command))
        self.bench.run(0.02)
        return outcome

    def take(self, number: int, node: str = "a") -> Future[Outcome]:
        return self.propose(TakeLock(LOCK, make_lease(number), f"waiter-{number}", 60_000), node)

    def release(self, number: int) -> None:
        self.propose(DropLocks([[LOCK, make_lease(number)]]))

    def hand_over_to_second_waiter(self, *, hold_s: float = 0) -> None:
        self.release(0)
        self.take(1)
        self.bench.run(hold_s)
        self.release(1)
        self.take(2)

    def get_holder(self, node: str = "a") -> str | None:
        claim = find_holder(self.bench.nodes[node].machine, LOCK)
        return claim and claim.holder


def make_lease(number: int) -> bytes:
    return compute_lease_prefix(make_waiter_id(bytes([number] * 8), 0)) + bytes(8)


@pytest.mark.parametrize("node", ["a", "b"])
def test_invited_attempt_follows_the_release_in_one_entry(node: str) -> None:
    line = Line()
    line.hand_over_to_second_waiter()
    assert line.turns[3].result(0).may_try and not line.turns[4].done()
    attempt = line.take(3, node)
    assert not attempt.done() and line.get_holder() == "waiter-2"
    line.release(2)
    assert isinstance(attempt.result(0), Applied) and line.get_holder() == "waiter-3"
    assert list_lock_commands(line.leader)[-1] == HANDOFF
    assert line.turns[4].result(0).may_try


def test_waiter_that_was_not_invited_is_rejected() -> None:
    line = Line()
    line.hand_over_to_second_waiter()
    with pytest.raises(Conflict):
        line.take(4)


def test_no_waiter_is_invited_after_a_long_hold() -> None:
    line = Line()
    line.hand_over_to_second_waiter(hold_s=3 * HANDOFF_S)
    assert line.get_holder() == "waiter-2" and not line.turns[3].done()


def test_attempt_that_waits_in_vain_fails_and_keeps_its_place() -> None:
    line = Line()
    line.hand_over_to_second_waiter()
    attempt = line.take(3)
    line.release(0)  # This lease no longer holds the lock.
    assert not attempt.done()
    line.bench.run(3 * HANDOFF_S)
    assert not isinstance(attempt.result(0), Applied) and line.get_holder() == "waiter-2"
    line.release(2)
    with pytest.raises(Conflict):
        line.take(4)
    assert isinstance(line.take(3).result(0), Applied)


@pytest.mark.parametrize("node", ["a", "c"])
def test_held_attempt_ends_when_the_leader_changes(node: str) -> None:
    line = Line()
    line.hand_over_to_second_waiter()
    attempt = line.take(3, node)
    line.bench.elect("b")
    assert attempt.done() and line.get_holder("b") == "waiter-2"


def test_held_attempt_does_not_overfill_an_entry() -> None:
    line = Line()
    line.hand_over_to_second_waiter()
    attempt = line.take(3)
    line.bench.clock.advance(HANDOFF_S)
    size = limits.ENTRY_BYTES - limits.ENTRY_OVERHEAD_BYTES - 64
    line.propose(PutJob("large", bytes(size), {}, None))
    assert max(len(entry[0]) for entry in line.leader.log.entries) <= limits.ENTRY_BYTES
    assert attempt.done()
