"""One token cannot take all the places in the lock queues."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.services.access_control.authorization import OPERATOR, Actor
from heroctl_core.services.coordination import lock_shares
from tests.harness.clock import ManualClock, patch_time


def test_last_tenth_of_the_waiters_is_kept_for_other_tokens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = ManualClock()
    shares = lock_shares.WaiterShares()
    patch_time(monkeypatch, lock_shares, monotonic=clock.monotonic_s)
    monkeypatch.setattr(limits, "LOCK_WAITERS", 100)
    ids = [bytes([number]) for number in range(200)]
    assert shares.admit(ids, Actor("greedy"), 2.0) == set(ids[:90])
    assert shares.admit(ids[80:], Actor("greedy"), 2.0) == set(ids[80:90])
    assert shares.admit(ids[100:], Actor("other"), 2.0) == set(ids[100:105])
    assert shares.admit(ids, OPERATOR, 2.0) == set(ids)
    clock.advance(2.5)
    assert len(shares.admit(ids[110:], Actor("greedy"), 2.0)) == 90
