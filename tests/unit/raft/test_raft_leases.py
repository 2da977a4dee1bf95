"""The leader's memory of locks: pure, with numbers for the time."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.raft.interface import Waiter
from heroctl_core.raft.leases import LeaseTracker, LockWaitQueues

A, B, C = b"a" * 16, b"b" * 16, b"c" * 16
HELD = {A: ("invoices", 10_000, False), B: ("reports", 20_000, False)}


def test_a_lease_ends_its_ttl_after_it_was_heard_last() -> None:
    """Not a moment earlier; the drop names lock and lease."""
    leases = LeaseTracker()
    assert leases.collect_expired(HELD, 0.0, 0.0) == []
    leases.record_renewals([A], HELD, 4.0)
    assert leases.collect_expired(HELD, 13.9, 0.0) == []
    assert leases.next_check_s == 14.0
    assert leases.collect_expired(HELD, 14.0, 0.0) == [["invoices", A]]
    assert leases.collect_expired(HELD, 20.0, 0.0) == [["reports", B]]


def test_who_is_about_to_be_dropped_is_renewed_no_more() -> None:
    """The drop is in this leader's log; a yes would be given for a lock that is free then."""
    leases = LeaseTracker()
    leases.collect_expired(HELD, 0.0, 0.0)
    leases.collect_expired(HELD, 10.0, 0.0)
    leases.record_renewals([A, B], HELD, 10.1)
    assert leases.filter_valid_leases([A, B, C], HELD) == {B}
    assert leases.collect_expired(HELD, 25.0, 0.0) == []  # once is enough


def test_a_broken_lock_ends_although_its_holder_lives() -> None:
    """Its ttl counts from the last renewal before that."""
    leases = LeaseTracker()
    leases.record_renewals([A], HELD, 1.0)
    broken = {A: ("invoices", 10_000, True)}
    leases.record_renewals([A], broken, 5.0)
    assert leases.filter_valid_leases([A], broken) == frozenset()
    assert leases.collect_expired(broken, 10.9, 0.0) == []
    assert leases.collect_expired(broken, 11.0, 0.0) == [["invoices", A]]


def test_a_leader_that_was_stopped_gives_everybody_time() -> None:
    """Nobody could be heard meanwhile."""
    leases = LeaseTracker()
    leases.collect_expired(HELD, 0.0, 0.0)
    assert leases.collect_expired(HELD, 60.0, 60.0) == []
    assert leases.collect_expired(HELD, 70.0, 60.0) == [["invoices", A]]


def test_a_renewal_may_come_before_its_row() -> None:
    """This node has not applied the take yet, and its holder was told of it elsewhere: he has his
    time from when it has. Nothing is kept of leases that never get a row."""
    leases = LeaseTracker()
    leases.record_renewals([A, C], {}, 3.0)
    assert not leases._renewed_at_s
    assert leases.filter_valid_leases([A], HELD) == {A}
    assert leases.collect_expired(HELD, 4.0, 0.0) == []
    assert leases.collect_expired(HELD, 13.9, 0.0) == []
    assert leases.collect_expired(HELD, 14.0, 0.0) == [["invoices", A]]


def test_a_drop_has_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    """The rest is due at once."""
    monkeypatch.setattr(limits, "TRANSACTION_OPERATIONS", 1)
    leases = LeaseTracker()
    leases.collect_expired(HELD, 0.0, 0.0)
    assert leases.collect_expired(HELD, 30.0, 0.0) == [["invoices", A]]
    assert leases.next_check_s <= 30.0
    assert leases.collect_expired(HELD, 30.0, 0.0) == [["reports", B]]


class Queue:
    """Who waits for one lock."""

    def __init__(self) -> None:
        self.turns = LockWaitQueues()
        self.now_s, self.changes, self.is_held = 100.0, 0, True

    def ask(self, waiter: bytes, waited_s: float = 0.0) -> bool:
        asked = Waiter(waiter, "invoices", f"web-{waiter[:1].decode()}", int(waited_s * 1000))
        told = self.turns.poll_waiters([asked], lambda _: self.is_held, self.changes, self.now_s)
        assert told <= {waiter}
        return bool(told)

    def free(self) -> None:
        self.is_held = False
        self.changes += 1


def test_who_has_waited_longest_is_told_first() -> None:
    """By what he says, so that his place outlives a change of leader."""
    queue = Queue()
    assert not any([queue.ask(A, 1), queue.ask(B, 5), queue.ask(C, 3)])
    assert [each.holder for each in queue.turns.list_waiters(queue.now_s)] == [
        "web-b",
        "web-c",
        "web-a",
    ]
    queue.free()
    assert [queue.ask(A), queue.ask(C), queue.ask(B), queue.ask(C)] == [False, False, True, False]


def test_the_next_is_told_as_soon_as_the_lock_was_taken_and_let_go() -> None:
    """Or after a moment, when the one who was told does not take it."""
    queue = Queue()
    queue.ask(A, 2), queue.ask(B, 1)
    queue.free()
    assert queue.ask(A) and not queue.ask(B)
    queue.changes += 2
    assert queue.ask(B)
    queue.ask(C)
    assert not queue.ask(C)
    queue.now_s += 0.5
    assert queue.ask(C)


def test_who_does_not_ask_waits_no_more() -> None:
    """His place goes to the next after two seconds."""
    queue = Queue()
    queue.ask(A, 9)
    queue.now_s += 1.0
    queue.ask(B)
    queue.free()
    queue.now_s += 1.0
    assert not queue.ask(B)
    queue.now_s += 0.1
    assert queue.ask(B)


def test_who_is_beyond_the_limit_may_try_when_nobody_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """The memory is bounded; the lock is not his for that."""
    monkeypatch.setattr(limits, "LOCK_WAITERS", 1)
    queue = Queue()
    queue.ask(A), queue.ask(B)
    assert len(queue.turns.list_waiters(queue.now_s)) == 1
    queue.free()
    assert not queue.ask(B)
    assert queue.ask(A)
    queue.now_s += 1.0
    assert queue.ask(B)


def test_who_is_beyond_the_limit_is_answered_while_others_are_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An error here would end the engine of the leader."""
    monkeypatch.setattr(limits, "LOCK_WAITERS", 1)
    turns, asked = LockWaitQueues(), [Waiter(B, "invoices", "web-b"), Waiter(C, "reports", "web-c")]
    turns.poll_waiters([Waiter(A, "invoices", "web-a")], lambda _: True, 0, 100.0)
    turns.poll_waiters(asked, lambda _: True, 0, 102.0)
    assert turns.poll_waiters(asked, lambda _: False, 0, 102.1) == {B, C}
