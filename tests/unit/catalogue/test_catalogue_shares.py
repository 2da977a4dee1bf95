"""What all tokens share: none takes so much of it that nothing is left for the others."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.catalogue.access_control.authorization import Actor, Policy, Rule
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import CommandRejected, Overloaded
from heroctl_core.state.commands import AppendMetrics
from heroctl_core.state.outcome import Outcome, Rejected
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator


def token(name: str, series: str) -> Actor:
    """One that may write the series that fit a glob, and watch jobs."""
    rules = (Rule("metrics", series, ("write",)), Rule("job", "*", ("read",)))
    return Actor(name, (Policy(name, rules),))


SHOP, BANK, COLLECTOR = token("shop", "shop_*"), token("bank", "bank_*"), token("collector", "*")


@pytest.fixture
def add(catalogue: Catalogue, clock: ManualClock) -> Any:
    """Appends a sample to each of some series, which differ in a label."""

    def append(actor: Actor, name: str, numbers: range) -> None:
        sample = [(clock.time_ms(), 1.0)]
        batch = [(name, {"n": str(number)}, sample) for number in numbers]
        catalogue.metrics.append_all(batch, actor=actor)

    return append


def test_a_token_leaves_as_many_series_as_it_makes(
    add: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A label that never repeats costs its own token new series, and nobody else."""
    monkeypatch.setattr(limits, "METRIC_SERIES", 12)
    add(SHOP, "shop_orders", range(6))
    with pytest.raises(CommandRejected, match="shop has 6 of 12 metric series, and 6 are free"):
        add(SHOP, "shop_orders", range(6, 7))
    add(SHOP, "shop_orders", range(6))  # what is there goes on
    add(BANK, "bank_logins", range(3))
    with pytest.raises(CommandRejected, match="bank has 3 of 12"):
        add(BANK, "bank_logins", range(3, 4))
    with pytest.raises(CommandRejected, match="bank may not write metrics shop_orders"):
        add(BANK, "shop_orders", range(7, 12))
    add(COLLECTOR, "cpu", range(3))  # may write all of them: they are its own


def test_series_under_way_count(
    add: Any, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Many writes at once get no more than one after another, and a failed one is forgotten."""
    monkeypatch.setattr(limits, "METRIC_SERIES", 12)
    write = replicator.write

    def slow(*given: Any) -> Any:
        monkeypatch.setattr(replicator, "write", write)
        with pytest.raises(CommandRejected, match="shop has 4 of 12"):
            add(SHOP, "shop_orders", range(4, 8))
        add(BANK, "bank_logins", range(4))
        raise Overloaded("too much waits")

    monkeypatch.setattr(replicator, "write", slow)
    with pytest.raises(Overloaded):
        add(SHOP, "shop_orders", range(4))
    add(SHOP, "shop_orders", range(4, 8))


def test_series_that_are_submitted_count(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Until each has its outcome: who does not wait for it gets no more than who does."""
    monkeypatch.setattr(limits, "METRIC_SERIES", 12)
    with pytest.raises(CommandRejected, match="labels must be a map"):
        catalogue.submit(AppendMetrics([["shop_orders", None, []]]), SHOP)
    odd = catalogue.submit(AppendMetrics([["shop_orders", {}, []]]), SHOP).result()
    assert isinstance(odd, Rejected)  # by the state, as for everybody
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
    with catalogue._series_shares._lock:  # the engine ends it, and must not wait for who counts
        waiting[0].set_exception(Overloaded("too much waits"))
    catalogue.submit(second, SHOP)


def test_a_token_leaves_as_many_watchers_as_it_has(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One that opens watches without end is refused before others are; the operator never."""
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
