"""Locks that belong to a named holder, on a node and through both clients."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import (
    AsyncClient,
    Client,
    Conflict,
    Denied,
    Invalid,
    LockHeld,
    OutcomeUnknown,
    TooLarge,
    limits,
)
from heroctl_core.raft.interface import Waiter
from heroctl_core.services.access_control.authorization import OPERATOR, Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.lock_commands import HoldLock
from tests.harness.blocking_adapter import BlockingAdapter
from tests.harness.clock import ManualClock
from tests.harness.node_kinds import open_node
from tests.harness.polling import wait

WRITER = Actor("ci", (Policy("p", (Rule("lock", "db/*", ("write",)),)),))


@pytest.fixture
def node(node_kind: str, tmp_path: Path) -> Iterator[Any]:
    with open_node(node_kind, tmp_path) as plane:
        yield plane


@pytest.fixture(params=["node", "client", "async client"])
def cp(request: pytest.FixtureRequest, node: Any) -> Iterator[Any]:
    address = f"unix:{node.config.socket_path()}"
    with (
        Client(address) as client,
        closing(asyncio.new_event_loop()) as loop,
        BlockingAdapter(AsyncClient(address), loop) as async_client,
    ):
        yield {"node": node, "client": client, "async client": async_client}[request.param]


def test_hold_acquires_renews_updates_and_releases(cp: Any, node: Any) -> None:
    first = cp.locks.hold("db/leader", holder="a", ttl_s=100.001)
    revision = node.view().revision
    assert cp.locks.hold("db/leader", holder="a", ttl_s=100.001) == first
    assert node.view().revision == revision
    with node.locks.follow() as cache:
        changed = cp.locks.hold("db/leader", holder="a", ttl_s=120, note="n" * 4096)
        assert (changed.revision, changed.ttl_s) == (first.revision, 120)
        wait(lambda: cache["db/leader"].note == changed.note == "n" * 4096)
    with pytest.raises(LockHeld, match="held by a"):
        cp.locks.hold("db/leader", holder="b")
    assert cp.locks.release("db/leader", holder="b") is False
    cp.transaction([cp.settings.put_command("x", 1)], under=first)

    assert cp.locks.release("db/leader", holder="a") is True
    assert cp.locks.release("db/leader", holder="a") is False
    assert cp.locks.hold("db/leader", holder="a").revision > first.revision
    with pytest.raises(Conflict):
        cp.transaction([cp.settings.put_command("x", 2)], under=first)


def test_hold_refuses_invalid_arguments_and_locks_that_are_not_its_own(cp: Any, node: Any) -> None:
    with node.lock("process", ttl_s=120):
        holder = node.locks.get("process").holder
        with pytest.raises(LockHeld):
            cp.locks.hold("process", holder=holder, ttl_s=120)
        assert not cp.locks.release("process", holder=holder)
        for key, value in [("holder", ""), ("holder", None), ("ttl_s", 121), ("note", "n" * 4097)]:
            with pytest.raises(Invalid, match=key):
                cp.locks.hold("process", **{"holder": "a", key: value})
    cp.locks.hold("broken", holder="a", ttl_s=120)
    node.locks.drop("broken")
    with pytest.raises(LockHeld, match="is broken"):
        cp.locks.hold("broken", holder="a", ttl_s=120)
    assert cp.locks.release("broken", holder="a")


def test_delayed_release_does_not_end_a_later_acquisition(
    cp: Any, node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    find_hold = node.locks._find_hold

    def find_and_acquire_again(*arguments: object) -> object:
        found = find_hold(*arguments)
        node.locks.drop("x", now=True)
        node.locks.hold("x", holder="a", ttl_s=120)
        return found

    cp.locks.hold("x", holder="a", ttl_s=120)
    monkeypatch.setattr(node.locks, "_find_hold", find_and_acquire_again)
    assert not cp.locks.release("x", holder="a")
    assert node.locks.get("x").holder == "a"


def test_lock_outlives_its_client(node: Any) -> None:
    tokens = set()
    for _ in range(2):
        with Client(f"unix:{node.config.socket_path()}") as client:
            tokens.add(client.locks.hold("x", holder="a", ttl_s=120).revision)
    assert tokens == {node.locks.get("x").revision}


def check_expiry_after(seconds: float, catalogue: Catalogue, clock: ManualClock) -> None:
    clock.advance(seconds - 0.1)
    with pytest.raises(LockHeld):
        catalogue.locks.hold("x", holder="b")
    clock.advance(0.2)
    catalogue.locks.hold("x", holder="b")


@pytest.mark.parametrize("ttl_s", [5, 60, 120])
def test_ttl_counts_from_the_last_call(
    catalogue: Catalogue, clock: ManualClock, ttl_s: int
) -> None:
    first = catalogue.locks.hold("x", holder="a", ttl_s=60)
    clock.advance(50)
    assert catalogue.locks.hold("x", holder="a", ttl_s=ttl_s).revision == first.revision
    check_expiry_after(ttl_s, catalogue, clock)


def test_delayed_write_does_not_shorten_a_later_renewal(
    catalogue: Catalogue, clock: ManualClock
) -> None:
    catalogue.locks.hold("x", holder="a", ttl_s=60)
    catalogue.writer.write(HoldLock("x", bytes(16), "a", 5_000), OPERATOR)
    check_expiry_after(60, catalogue, clock)


def test_expired_lock_gets_a_new_token(catalogue: Catalogue, clock: ManualClock) -> None:
    first = catalogue.locks.hold("x", holder="a")
    clock.advance(16)
    assert catalogue.locks.hold("x", holder="a").revision > first.revision


def test_waiter_comes_before_an_acquisition_but_not_before_an_update(catalogue: Catalogue) -> None:
    catalogue.locks.hold("x", holder="a")
    catalogue.leases.renew({}, [Waiter(bytes(16), "x", "web-1", 0)]).result(0)
    catalogue.locks.hold("x", holder="a", note="changed")
    catalogue.locks.release("x", holder="a")
    with pytest.raises(LockHeld, match="reserved for the waiter web-1"):
        catalogue.locks.hold("x", holder="a")


def test_repeated_call_on_a_lagging_node_finds_its_lock(
    catalogue: Catalogue, replicator: Any
) -> None:
    replicator.lose_outcomes()
    with pytest.raises(OutcomeUnknown):
        catalogue.locks.hold("x", holder="a")
    token = catalogue.locks.get("x").revision
    replicator.fall_behind()
    assert catalogue.locks.hold("x", holder="a").revision == token


def test_write_permission_is_needed_and_sufficient(catalogue: Catalogue) -> None:
    catalogue.locks.hold("other", holder="a")
    for call in (catalogue.locks.hold, catalogue.locks.release):
        assert call("db/leader", holder="a", actor=WRITER)
        with pytest.raises(Denied):
            call("other", holder="a", actor=WRITER)


def test_token_at_its_share_can_update_but_not_acquire(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LOCKS", 20)
    with pytest.raises(TooLarge, match="reserved for other tokens"):
        for number in range(20):
            catalogue.submit(HoldLock(f"db/{number}", number.to_bytes(16), "a", 5_000), WRITER)
    catalogue.submit(HoldLock("db/0", b"x" * 16, "a", 6_000), WRITER).result(0)
    assert catalogue.locks.get("db/0").ttl_s == 6
