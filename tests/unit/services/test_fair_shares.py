"""Fair shares: no token can use up the metric series or watches that all tokens share."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.errors import CommandRejected, Overloaded
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.commands import AppendMetrics
from heroctl_core.state.outcome import Outcome, Rejected
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator


def token_actor(name: str, series: str) -> Actor:
    """Return an actor that may write the series matching a glob, and watch jobs."""
    rules = (Rule("metrics", series, ("write",)), Rule("job", "*", ("read",)))
    return Actor(name, (Policy(name, rules),))


SHOP = token_actor("shop", "shop_*")
BANK = token_actor("bank", "bank_*")
COLLECTOR = token_actor("collector", "*")


@pytest.fixture
def add_series(catalogue: Catalogue, clock: ManualClock) -> Any:
    """Return a function that appends one sample to several series that differ in a label."""

    def append(actor: Actor, name: str, numbers: range) -> None:
        sample = [(clock.time_ms(), 1.0)]
        batch = [(name, {"n": str(number)}, sample) for number in numbers]
        catalogue.metrics.append_all(batch, actor=actor)

    return append


def test_token_must_leave_as_many_series_free_as_it_owns(
    add_series: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A high-cardinality label then affects only the token that writes it."""
    monkeypatch.setattr(limits, "METRIC_SERIES", 12)
    add_series(SHOP, "shop_orders", range(6))
    with pytest.raises(CommandRejected, match="shop has 6 of 12 metric series, and 6 are free"):
        add_series(SHOP, "shop_orders", range(6, 7))
    add_series(SHOP, "shop_orders", range(6))  # Existing series still accept samples.
    add_series(BANK, "bank_logins", range(3))
    with pytest.raises(CommandRejected, match="bank has 3 of 12"):
        add_series(BANK, "bank_logins", range(3, 4))
    with pytest.raises(CommandRejected, match="bank may not write metrics shop_orders"):
        add_series(BANK, "shop_orders", range(7, 12))
    add_series(COLLECTOR, "cpu", range(3))  # All series count as this token's own.


def test_series_of_pending_writes_count_toward_the_share(
    add_series: Any, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed write releases its reservation."""
    monkeypatch.setattr(limits, "METRIC_SERIES", 12)
    write = replicator.write

    def write_concurrently_then_fail(*args: Any) -> Any:
        monkeypatch.setattr(replicator, "write", write)
        with pytest.raises(CommandRejected, match="shop has 4 of 12"):
            add_series(SHOP, "shop_orders", range(4, 8))
        add_series(BANK, "bank_logins", range(4))
        raise Overloaded("too much waits")

    monkeypatch.setattr(replicator, "write", write_concurrently_then_fail)
    with pytest.raises(Overloaded):
        add_series(SHOP, "shop_orders", range(4))
    add_series(SHOP, "shop_orders", range(4, 8))


def test_submitted_series_count_until_their_outcome_is_known(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "METRIC_SERIES", 12)
    with pytest.raises(CommandRejected, match="labels must be a map"):
        catalogue.submit(AppendMetrics([["shop_orders", None, []]]), SHOP)
    odd = catalogue.submit(AppendMetrics([["shop_orders", {}, []]]), SHOP).result()
    assert isinstance(odd, Rejected)  # The state machine rejects it.
    waiting: list[Future[Outcome]] = []

    def propose(*_: Any) -> Future[Outcome]:
        waiting.append(Future())
        return waiting[-1]

    monkeypatch.setattr(replicator, "propose", propose)
    sample = [(clock.time_ms(), 1.0)]
    first, second = (
        catalogue.metrics.append_command(
            [("shop_orders", {"n": f"{i}{k}"}, sample) for k in "abcd"]
        )
        for i in range(2)
    )
    catalogue.submit(first, SHOP)
    with pytest.raises(CommandRejected, match="shop has 4 of 12"):
        catalogue.submit(second, SHOP)
    # The engine completes the future and must not wait for this lock.
    with catalogue._series_shares._lock:
        waiting[0].set_exception(Overloaded("too much waits"))
    catalogue.submit(second, SHOP)


def test_token_must_leave_as_many_watches_free_as_it_holds(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The local operator is exempt."""
    monkeypatch.setattr(limits, "WATCHERS", 6)
    first, *_ = [catalogue.watches.open("jobs/", actor=SHOP) for _ in range(3)]
    with pytest.raises(Overloaded, match="shop has 3 of 6 watchers, and 3 are free"):
        catalogue.watches.open("jobs/", actor=SHOP)
    catalogue.watches.open("jobs/", actor=BANK)
    first.close()
    catalogue.watches.open("jobs/", actor=BANK)
    for _ in range(2):
        catalogue.watches.open("jobs/")
    catalogue.watches.close()
