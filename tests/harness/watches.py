"""Helpers for the watch tests."""

from __future__ import annotations

from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.watching.watch import Change, Watch

LONG_S = 10.0


def take_changes(watch: Watch, count: int) -> list[Change]:
    """Wait for at least `count` changes and return them."""
    changes: list[Change] = []
    while len(changes) < count:
        assert watch.wait(LONG_S), f"only {changes}"
        changes += watch.take()
    return changes


def wait_for_dispatch(catalogue: Catalogue) -> None:
    """Wait until all earlier events are queued, by watching for a sentinel write."""
    with catalogue.watches.open("nodes/") as watch:
        catalogue.nodes.put("settled", address="10.0.0.1:1")
        take_changes(watch, 1)


def actor(*rules: Rule) -> Actor:
    return Actor("somebody", (Policy("p", rules),))
