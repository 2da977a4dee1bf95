"""Machines that send heartbeats, and the leader that stops hearing them."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.maintenance import CatalogueMaintenance
from heroctl_core.errors import CommandRejected, NoLeader, OutcomeUnknown
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator

SILENCE_S = 60


@pytest.fixture
def lost_nodes(replicator: InMemoryReplicator, catalogue: Catalogue) -> CatalogueMaintenance:
    """What the leader does, with a node that beats and one that was put by hand."""
    made = CatalogueMaintenance(replicator, catalogue, SILENCE_S)
    for name in ("beats", "by-hand"):
        catalogue.nodes.put(name, address="10.0.0.1")
    made.update_nodes()
    return made


def states(catalogue: Catalogue) -> dict[str, str | None]:
    return {node.name: node.state for node in catalogue.nodes.list()}


def test_a_silent_node_is_lost_until_it_is_heard(
    catalogue: Catalogue, lost_nodes: CatalogueMaintenance, clock: ManualClock
) -> None:
    """After its time, not before. One that never sent a heartbeat is left alone."""
    catalogue.nodes.heartbeat("beats")
    clock.advance(SILENCE_S - 1)
    lost_nodes.update_nodes()
    assert states(catalogue) == {"beats": "ready", "by-hand": None}
    clock.advance(1)
    lost_nodes.update_nodes()
    assert states(catalogue) == {"beats": "lost", "by-hand": None}
    catalogue.nodes.heartbeat("beats")
    lost_nodes.update_nodes()
    assert states(catalogue) == {"beats": "ready", "by-hand": None}


def test_heartbeats_are_not_written(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    lost_nodes: CatalogueMaintenance,
    clock: ManualClock,
) -> None:
    """Only the first changes the state; the others are seen in the leader's memory."""
    catalogue.nodes.heartbeat("beats")
    revision = replicator.machine.revision
    for _ in range(30):
        clock.advance(10)
        catalogue.nodes.heartbeat("beats")
        lost_nodes.update_nodes()
    assert replicator.machine.revision == revision
    clock.advance(2.5)
    assert catalogue.nodes.get("beats").seen_ms == clock.time_ms() - 2500
    assert catalogue.nodes.get("beats", consistency="stale").seen_ms is None
    assert catalogue.nodes.get("by-hand").seen_ms is None


def test_a_new_leader_gives_every_node_its_time(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    lost_nodes: CatalogueMaintenance,
    clock: ManualClock,
) -> None:
    """It has heard nobody yet; who stays silent is lost all the same."""
    catalogue.nodes.heartbeat("beats")
    clock.advance(SILENCE_S - 1)
    replicator.simulate_new_leader()
    lost_nodes.update_nodes()
    clock.advance(SILENCE_S - 1)
    lost_nodes.update_nodes()
    assert states(catalogue)["beats"] == "ready"
    clock.advance(1)
    lost_nodes.update_nodes()
    assert states(catalogue)["beats"] == "lost"


def test_an_answer_of_the_next_leader_marks_nobody_lost(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    lost_nodes: CatalogueMaintenance,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The leadership moves on while this node looks: the one that answers has heard nobody yet."""
    catalogue.nodes.heartbeat("beats")
    clock.advance(SILENCE_S)
    catalogue.nodes.heartbeat("beats")
    asked = replicator.heartbeat

    def of_the_next_leader(node: str = "") -> Future[Any]:
        replicator.simulate_new_leader()
        return asked(node)

    monkeypatch.setattr(replicator, "heartbeat", of_the_next_leader)
    lost_nodes.update_nodes()
    assert states(catalogue)["beats"] == "ready"


def test_a_node_that_wants_it_is_dropped_when_it_was_lost_for_long(
    catalogue: Catalogue, lost_nodes: CatalogueMaintenance, clock: ManualClock
) -> None:
    """With the last ttl that it named; the others stay in the catalogue for ever."""
    catalogue.nodes.put("stays", address="10.0.0.2")
    catalogue.nodes.heartbeat("stays")
    catalogue.nodes.heartbeat("beats", ttl_s=10)
    catalogue.nodes.heartbeat("beats", ttl_s=100)
    for seconds, left in ((SILENCE_S, 3), (99, 3), (1, 2)):
        clock.advance(seconds)
        lost_nodes.update_nodes()
        assert len(states(catalogue)) == left
    assert "beats" not in states(catalogue)
    with pytest.raises(CommandRejected, match="node beats does not exist"):
        catalogue.nodes.heartbeat("beats")


def test_a_leader_that_goes_away_leaves_nothing_unknown(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    lost_nodes: CatalogueMaintenance,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Neither a heartbeat nor a list is a write that could happen twice: both may be repeated."""
    catalogue.nodes.heartbeat("beats")
    gone: Future[Any] = Future()
    gone.set_exception(OutcomeUnknown("the leader is gone"))
    monkeypatch.setattr(replicator, "heartbeat", lambda _name="": gone)
    for ask in (lambda: catalogue.nodes.heartbeat("beats"), catalogue.nodes.list):
        with pytest.raises(NoLeader, match="the leader is gone"):
            ask()


@pytest.mark.parametrize("ttl_s", [0, -1, True, 1.5, "60"])
def test_a_ttl_is_a_number_of_seconds(
    catalogue: Catalogue, lost_nodes: CatalogueMaintenance, ttl_s: object
) -> None:
    """Anything else is refused before anything is written."""
    with pytest.raises(CommandRejected, match="not a positive integer"):
        catalogue.nodes.heartbeat("beats", ttl_s=ttl_s)  # type: ignore[arg-type]
    assert states(catalogue)["beats"] is None
