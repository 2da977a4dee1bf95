"""Locks in the catalog: permissions, waiters, and writes that require a lock."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.locks import lock, session
from heroctl_core.locks.session import LockSession
from heroctl_core.raft.interface import Waiter
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from tests.harness.clock import ManualClock


@pytest.fixture
def locks(
    catalogue: Catalogue, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> Iterator[LockSession]:
    for module in (lock, session):
        monkeypatch.setattr(module, "seconds_since_boot", clock.monotonic_s)
    lock_session = LockSession(catalogue.leases, "web-1")
    yield lock_session
    lock_session.close()


def actor(*actions: str) -> Actor:
    return Actor("ci", (Policy("p", (Rule("lock", "shop/*", actions),)),))


def test_lock_shows_its_holder_and_waiters_in_order(
    catalogue: Catalogue, locks: LockSession
) -> None:
    """A stale read has no waiters."""
    held = locks.acquire("shop/invoices", note="of May")
    waiters = [Waiter(bytes([n]) * 16, held.name, f"web-{n}", 1000 - n) for n in (3, 2)]
    catalogue.leases.renew({}, waiters).result(0)
    [listed] = catalogue.locks.list("shop/")
    assert (listed.holder, listed.note, listed.revision) == ("web-1", "of May", held.fence)
    assert listed.waiting == ("web-2", "web-3")
    assert catalogue.locks.get(held.name, consistency="stale").waiting == ()


def test_write_under_a_lost_lock_is_rejected(
    catalogue: Catalogue, locks: LockSession, clock: ManualClock
) -> None:
    """The holder does not know yet that it lost the lock."""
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


def test_broken_lock_becomes_free_after_its_ttl(
    catalogue: Catalogue, locks: LockSession, clock: ManualClock
) -> None:
    """Until then, the holder can finish its work."""
    held = locks.acquire("a")
    catalogue.locks.drop("a")
    assert catalogue.locks.get("a").is_broken
    with pytest.raises(CommandRejected, match="lock a is held by web-1"):
        locks.acquire("a", wait_s=0)
    catalogue.transaction([catalogue.jobs.put_command("web", {})], under=held)
    clock.advance(15.0)
    assert locks.acquire("a", wait_s=0).is_held


def test_lock_operations_are_authorized_by_lock_name(catalogue: Catalogue) -> None:
    """Write permission is needed to acquire, renew and break, even for the holder."""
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


def test_write_under_a_lock_needs_write_permission_on_the_lock(
    catalogue: Catalogue, locks: LockSession
) -> None:
    """A caller that may only read a lock cannot be its holder, although it sees the token."""
    held = locks.acquire("shop/a")
    put = catalogue.jobs.put_command("web", {})
    jobs = Policy("jobs", (Rule("job", "*", ("write",)),))
    reader = Actor("ci", (jobs, *actor("read").policies))
    with pytest.raises(CommandRejected, match="ci may not write lock shop/a"):
        catalogue.transaction([put], under=held, actor=reader)
    holder = Actor("ci", (jobs, *actor("write").policies))
    catalogue.transaction([put], under=held, actor=holder)
    assert catalogue.jobs.get("web").spec == {}


@pytest.mark.parametrize("ttl_s", [4.9, 120.1, float("inf")])
def test_ttl_must_be_a_number_within_the_limits(locks: LockSession, ttl_s: float) -> None:
    with pytest.raises(CommandRejected, match=r"lock a: ttl_s is .*; allowed: 5 to 120"):
        locks.acquire("a", ttl_s=ttl_s)
    for wrong in ("15", None, float("nan")):
        with pytest.raises(UsageError, match=r"ttl_s is .*, not a number"):
            locks.acquire("a", ttl_s=wrong)  # type: ignore[arg-type]
