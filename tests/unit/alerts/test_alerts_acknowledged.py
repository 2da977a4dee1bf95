"""Who is on an alert, for how long, and that every node knows it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.alerts.alerts import Alerts
from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.alerts.message import QUIET_MS
from heroctl_core.catalogue.access_control.authorization import Actor
from heroctl_core.errors import CommandRejected
from tests.harness.alerts import make_acknowledgements
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator

NOW_MS = 1_790_000_000_000
FULL = (1, 10**12)


class Node:
    """One of several that share a state; each has its own look at things."""

    def __init__(self, name: str, replicator: InMemoryReplicator, clock: ManualClock) -> None:
        self.facts = AlertFacts(now_ms=NOW_MS, since_ms=NOW_MS, node=name)
        self._clock = clock
        own = make_acknowledgements(replicator, name)
        self.alerts = Alerts(
            replicator, self._look, own, (), Path("unused"), clock, cluster="c", node=name
        )

    def _look(self, _: Mapping[str, str]) -> AlertFacts:
        return replace(self.facts, now_ms=self._clock.time_ms())

    def look(self) -> dict[str, str | None]:
        """Who is on what, after one turn."""
        self.alerts.evaluate()
        self.alerts._end_resolved_acknowledgements()
        by = {a.name: a.acknowledged for a in self.alerts.current}
        return {name: None if seen is None else seen.by for name, seen in by.items()}


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(time_ms=NOW_MS)


@pytest.fixture
def nodes(clock: ManualClock) -> tuple[Node, Node]:
    replicator = InMemoryReplicator(clock)
    return Node("n1", replicator, clock), Node("n2", replicator, clock)


def test_every_node_knows_who_is_on_it(nodes: tuple[Node, Node]) -> None:
    """The next one who takes it is told instead."""
    for node in nodes:
        node.facts = replace(node.facts, diverged="n3 had another state")
        assert node.look() == {"state_differs": None}
    nodes[0].alerts.acknowledge("state_differs", actor=Actor("ana", operator=True))
    assert nodes[1].look() == {"state_differs": "ana"}
    nodes[1].alerts.acknowledge("state_differs", actor=Actor("ben", operator=True))
    assert nodes[0].look() == {"state_differs": "ben"}


def test_it_ends_with_the_alert(nodes: tuple[Node, Node], clock: ManualClock) -> None:
    """One that comes and goes is one alert. When it comes again later, nobody is on it."""
    node, ill = nodes[0], replace(nodes[0].facts, diverged="n3 had another state")
    node.facts = ill
    node.look()
    node.alerts.acknowledge("state_differs", actor=Actor("ana", operator=True))
    node.facts = replace(ill, diverged=None)
    node.look()
    node.facts = ill
    clock.advance(QUIET_MS / 1000 - 1)
    assert node.look() == {"state_differs": "ana"}
    node.facts = replace(ill, diverged=None)
    node.look()
    clock.advance(QUIET_MS / 1000 + 1)
    node.look()
    node.look()
    node.facts = ill
    assert node.look() == {"state_differs": None}


def test_what_one_node_knows_alone_is_its_own(nodes: tuple[Node, Node], clock: ManualClock) -> None:
    """Two disks are two alerts, and the leader, which sees neither, ends neither."""
    full, other = nodes
    full.facts = replace(full.facts, disk=FULL)
    full.look()
    full.alerts.acknowledge("disk_nearly_full", "n1", actor=Actor("ana", operator=True))
    clock.advance(2 * QUIET_MS / 1000)
    assert other.look() == {}
    assert full.look() == {"disk_nearly_full": "ana"}


def test_who_may_not_is_told_so(nodes: tuple[Node, Node]) -> None:
    """Before they learn which alerts there are."""
    with pytest.raises(CommandRejected, match="may not write operator alerts"):
        nodes[0].alerts.acknowledge("anything", actor=Actor("nobody"))


def test_when_it_began_is_known_from_the_first_look(
    nodes: tuple[Node, Node], clock: ManualClock
) -> None:
    """Where nothing on record tells more."""
    node = nodes[0]
    node.facts = replace(node.facts, diverged="n3 had another state")
    node.look()
    clock.advance(60)
    node.look()
    assert [alert.since_ms for alert in node.alerts.current] == [NOW_MS]
