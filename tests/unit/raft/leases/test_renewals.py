"""The leader's record of lease renewals."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.raft.health.listening import ListeningClock
from heroctl_core.raft.leases.renewals import LeaseTracker

A = b"a" * 16
B = b"b" * 16
C = b"c" * 16
HELD = {A: ("invoices", 10_000, False), B: ("reports", 20_000, False)}


def test_lease_expires_one_ttl_after_its_last_renewal() -> None:
    leases = LeaseTracker()
    assert leases.collect_expired(HELD, 0.0) == []
    leases.record_renewals([A], HELD, 4.0)
    assert leases.collect_expired(HELD, 13.9) == []
    assert leases.next_check_s == 14.0
    assert leases.collect_expired(HELD, 14.0) == [["invoices", A]]
    assert leases.collect_expired(HELD, 20.0) == [["reports", B]]


def test_expired_lease_cannot_be_renewed() -> None:
    """Its drop is already in the leader's log."""
    leases = LeaseTracker()
    leases.collect_expired(HELD, 0.0)
    leases.collect_expired(HELD, 10.0)
    leases.record_renewals([A, B], HELD, 10.1)
    assert leases.filter_valid_leases([A, B, C], HELD) == {B}
    assert leases.collect_expired(HELD, 25.0) == []  # It is reported only once.


def test_broken_lock_expires_despite_renewals() -> None:
    leases = LeaseTracker()
    leases.record_renewals([A], HELD, 1.0)
    broken = {A: ("invoices", 10_000, True)}
    leases.record_renewals([A], broken, 5.0)
    assert leases.filter_valid_leases([A], broken) == frozenset()
    assert leases.collect_expired(broken, 10.9) == []
    assert leases.collect_expired(broken, 11.0) == [["invoices", A]]


def test_leader_pause_extends_all_leases() -> None:
    leases = LeaseTracker()
    clock = ListeningClock(1.0)
    for now_s in (0, *range(60, 70)):
        assert leases.collect_expired(HELD, clock.read(now_s)) == []
    assert leases.collect_expired(HELD, clock.read(69.5)) == [["invoices", A]]


def test_renewal_may_arrive_before_the_lock_is_applied() -> None:
    """The TTL starts when the lock is applied, and renewals of unknown leases are not stored."""
    leases = LeaseTracker()
    leases.record_renewals([A, C], {}, 3.0)
    assert not leases._renewed_at_s
    assert leases.filter_valid_leases([A], HELD) == {A}
    assert leases.collect_expired(HELD, 4.0) == []
    assert leases.collect_expired(HELD, 13.9) == []
    assert leases.collect_expired(HELD, 14.0) == [["invoices", A]]


def test_expiry_batch_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRANSACTION_OPERATIONS", 1)
    leases = LeaseTracker()
    leases.collect_expired(HELD, 0.0)
    assert leases.collect_expired(HELD, 30.0) == [["invoices", A]]
    assert leases.next_check_s <= 30.0
    assert leases.collect_expired(HELD, 30.0) == [["reports", B]]
