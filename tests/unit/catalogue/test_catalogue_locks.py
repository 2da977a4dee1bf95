"""Locks in the catalogue: who may what, who is shown, and writes that need a lock."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heroctl_core.catalogue.access_control.authorization import Actor, Policy, Rule
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.locks import lock, session
from heroctl_core.locks.session import LockSession
from heroctl_core.raft.interface import Waiter
from tests.harness.clock import ManualClock


@pytest.fixture
def locks(
    catalogue: Catalogue, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> Iterator[LockSession]:
    for module in (lock, session):
        monkeypatch.setattr(module, "seconds_since_boot", clock.monotonic_s)
    found = LockSession(catalogue.leases, "web-1")
    yield found
    found.close()


def actor(*actions: str) -> Actor:
    return Actor("ci", (Policy("p", (Rule("lock", "shop/*", actions),)),))


def test_who_holds_and_who_waits_is_shown(catalogue: Catalogue, locks: LockSession) -> None:
    """The first to come first; a stale copy does not know it."""
    held = locks.acquire("shop/invoices", note="of May")
    asks = [Waiter(bytes([n]) * 16, held.name, f"web-{n}", 1000 - n) for n in (3, 2)]
    catalogue.leases.renew({}, asks).result(0)
    [shown] = catalogue.locks.list("shop/")
    assert (shown.holder, shown.note, shown.revision) == ("web-1", "of May", held.fence)
    assert shown.waiting == ("web-2", "web-3")
    assert catalogue.locks.get(held.name, consistency="stale").waiting == ()


def test_a_write_under_a_lock_needs_it(
    catalogue: Catalogue, locks: LockSession, clock: ManualClock
) -> None:
    """Also when the holder has not heard yet that another one has it."""
    held = locks.acquire("a")
    catalogue.transaction([catalogue.jobs.put_command("web", {})], under=held)
    catalogue.locks.drop("a", now=True)
    with locks.acquire("a") as other:
        assert held.is_held and other.fence > held.fence
        with pytest.raises(CommandRejected, match=f"lock a is at revision {other.fence}") as error:
            catalogue.transaction([catalogue.jobs.delete_command("web")], under=held)
        assert error.value.reason == "conflict"
    held.release()
    assert catalogue.jobs.get("web").spec == {}


def test_a_broken_lock_is_free_after_its_ttl(
    catalogue: Catalogue, locks: LockSession, clock: ManualClock
) -> None:
    """Until then its holder can end what it does."""
    held = locks.acquire("a")
    catalogue.locks.drop("a")
    assert catalogue.locks.get("a").is_broken
    with pytest.raises(CommandRejected, match="lock a is held by web-1"):
        locks.acquire("a", wait_s=0)
    catalogue.transaction([catalogue.jobs.put_command("web", {})], under=held)
    clock.advance(15.0)
    assert locks.acquire("a", wait_s=0).is_held


def test_rights_are_by_the_name_of_the_lock(catalogue: Catalogue) -> None:
    """Whoever may write it takes, keeps and breaks it; a former holder's right counts no more."""
    lease = bytes(16)
    take = catalogue.leases.take_command("shop/a", lease, "ci", 15)
    catalogue.submit(take, actor("write")).result(0)
    assert catalogue.leases.renew({lease: "shop/a"}, actor=actor("write")).result(0).alive
    for call in (
        lambda: catalogue.submit(take, actor("read")),
        lambda: catalogue.leases.renew({lease: "shop/a"}, actor=actor("read")),
        lambda: catalogue.locks.drop("shop/a", actor=actor("read")),
        lambda: catalogue.locks.get("shop/a", actor=actor("write")),
    ):
        with pytest.raises(CommandRejected, match="ci may not"):
            call()
    assert "lease" not in catalogue.locks.get("shop/a", actor=actor("read")).to_json()
    catalogue.locks.drop("shop/a", actor=actor("write"))


@pytest.mark.parametrize("ttl_s", [4.9, 120.1, float("inf")])
def test_a_ttl_is_within_limits(locks: LockSession, ttl_s: float) -> None:
    """And a number."""
    with pytest.raises(CommandRejected, match=r"lock a: ttl_s is .*; allowed: 5 to 120"):
        locks.acquire("a", ttl_s=ttl_s)
    for wrong in ("15", None, float("nan")):
        with pytest.raises(UsageError, match=r"ttl_s is .*, not a number"):
            locks.acquire("a", ttl_s=wrong)  # type: ignore[arg-type]
