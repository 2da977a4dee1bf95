"""The leader's queues of lock waiters."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.raft.interface import Waiter
from heroctl_core.raft.leases.lock_queues import TURN_S, Claim, LockWaitQueues
from heroctl_core.raft.leases.waiter_ids import compute_lease_prefix, make_waiter_id

A = b"a" * 16
B = b"b" * 16
C = b"c" * 16


class Queue:
    """The wait queue of one lock."""

    def __init__(self) -> None:
        self.holder: Claim | None = Claim(b"lease", "web-0")
        self.turns = LockWaitQueues(lambda _: self.holder)
        self.now_s = 100.0

    def ask(self, waiter: bytes, waited_s: float = 0.0) -> bool:
        asked = Waiter(waiter, "invoices", f"web-{waiter[:1].decode()}", int(waited_s * 1000))
        notified = self.turns.poll_waiters([asked], self.now_s)
        assert notified <= {waiter}
        return bool(notified)

    def free(self) -> None:
        self.holder = None
        self.turns.advance((), self.now_s)

    def grant(self, claim: Claim) -> None:
        assert self.turns.find_waiter_ahead("invoices", claim) is None
        self.holder = claim
        self.turns.advance((), self.now_s)


def test_longest_waiter_is_notified_first() -> None:
    """Waiters report their own waiting time, so their position survives a leader change."""
    queue = Queue()
    assert not any([queue.ask(A, 1), queue.ask(B, 5), queue.ask(C, 3)])
    assert [each.holder for each in queue.turns.list_waiters(queue.now_s)] == [
        "web-b",
        "web-c",
        "web-a",
    ]
    queue.free()
    assert [queue.ask(A), queue.ask(C), queue.ask(B), queue.ask(C)] == [False, False, True, False]


def test_next_waiter_is_notified_after_release_or_timeout() -> None:
    queue = Queue()
    queue.ask(A, 2), queue.ask(B, 1)
    queue.free()
    assert queue.ask(A) and not queue.ask(B)
    queue.grant(Claim(A, "web-a"))
    queue.free()
    assert queue.ask(B)
    queue.ask(C)
    assert not queue.ask(C)
    queue.now_s += TURN_S
    assert queue.ask(C)


def test_waiter_that_stops_polling_loses_its_place() -> None:
    queue = Queue()
    queue.ask(A, 9)
    queue.now_s += 1.0
    queue.ask(B)
    queue.free()
    queue.now_s += 1.0
    assert not queue.ask(B)
    queue.now_s += 0.1
    assert queue.ask(B)


def test_waiter_beyond_the_limit_may_try_when_the_queue_is_empty(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "LOCK_WAITERS", 1)
    queue = Queue()
    queue.ask(A), queue.ask(B)
    assert len(queue.turns.list_waiters(queue.now_s)) == 1
    queue.free()
    assert not queue.ask(B)
    assert queue.ask(A)
    queue.now_s += 1.0
    assert queue.ask(B)


def test_waiter_beyond_the_limit_is_handled_while_others_expire(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An error here would end the engine of the leader."""
    monkeypatch.setattr(limits, "LOCK_WAITERS", 1)
    holders = [Claim(A, "web-0")]
    queues = LockWaitQueues(lambda _: holders[0] if holders else None)
    asked = [Waiter(B, "invoices", "web-b"), Waiter(C, "reports", "web-c")]
    queues.poll_waiters([Waiter(A, "invoices", "web-a")], 100.0)
    queues.poll_waiters(asked, 102.0)
    holders.clear()
    assert queues.poll_waiters(asked, 102.1) == {B, C}


def test_late_report_does_not_list_a_served_or_withdrawn_waiter_again() -> None:
    queue = Queue()
    queue.ask(A, 3), queue.ask(B, 2), queue.ask(C, 1)
    queue.free()
    queue.grant(Claim(A, "web-a"))
    queue.turns.withdraw([B], queue.now_s)
    queue.free()
    assert [queue.ask(A, 3), queue.ask(B, 2), queue.ask(C)] == [False, False, True]


def test_release_notifies_the_first_waiter_and_reserves_the_lock_for_it() -> None:
    """Another thread of the same process has the same name, but must not pass."""
    queue = Queue()
    session = b"s" * 8
    turns = list[frozenset[bytes]]()
    waiter = make_waiter_id(session, 1)
    queue.ask(waiter)
    queue.turns.listen(session, turns.append, queue.now_s)
    queue.turns.advance((), queue.now_s)
    assert turns == []
    queue.free()
    assert turns == [{waiter}]
    assert queue.turns.find_waiter_ahead("invoices", Claim(B, "web-f")) is not None
    queue.grant(Claim(compute_lease_prefix(waiter) + bytes(8), "web-f"))
    assert queue.turns.find_waiter_ahead("invoices", Claim(B, "web-f")) is None
