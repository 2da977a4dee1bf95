"""Node heartbeats, and how the leader marks silent nodes as lost."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.maintenance import CatalogueMaintenance
from heroctl_core.errors import CommandRejected, NoLeader, OutcomeUnknown
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator

SILENCE_S = 60


@pytest.fixture
def maintenance(replicator: InMemoryReplicator, catalogue: Catalogue) -> CatalogueMaintenance:
    """Return the leader's maintenance, with one node for heartbeats and one that sends none."""
    created = CatalogueMaintenance(replicator, catalogue, SILENCE_S)
    for name in ("beats", "by-hand"):
        catalogue.nodes.put(name, address="10.0.0.1")
    created.update_nodes()
    return created


def node_states(catalogue: Catalogue) -> dict[str, str | None]:
    return {node.name: node.state for node in catalogue.nodes.list()}


def test_silent_node_is_lost_until_its_next_heartbeat(
    catalogue: Catalogue, maintenance: CatalogueMaintenance, clock: ManualClock
) -> None:
    """A node that never sent a heartbeat has no state."""
    catalogue.nodes.heartbeat("beats")
    clock.advance(SILENCE_S - 1)
    maintenance.update_nodes()
    assert node_states(catalogue) == {"beats": "ready", "by-hand": None}
    clock.advance(1)
    maintenance.update_nodes()
    assert node_states(catalogue) == {"beats": "lost", "by-hand": None}
    catalogue.nodes.heartbeat("beats")
    maintenance.update_nodes()
    assert node_states(catalogue) == {"beats": "ready", "by-hand": None}


def test_only_the_first_heartbeat_is_replicated(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    maintenance: CatalogueMaintenance,
    clock: ManualClock,
) -> None:
    """Later heartbeats are kept in the leader's memory."""
    catalogue.nodes.heartbeat("beats")
    revision = replicator.machine.revision
    for _ in range(30):
        clock.advance(10)
        catalogue.nodes.heartbeat("beats")
        maintenance.update_nodes()
    assert replicator.machine.revision == revision
    clock.advance(2.5)
    assert catalogue.nodes.get("beats").seen_ms == clock.time_ms() - 2500
    assert catalogue.nodes.get("beats", consistency="stale").seen_ms is None
    assert catalogue.nodes.get("by-hand").seen_ms is None


def test_new_leader_restarts_the_heartbeat_timeout(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    maintenance: CatalogueMaintenance,
    clock: ManualClock,
) -> None:
    catalogue.nodes.heartbeat("beats")
    clock.advance(SILENCE_S - 1)
    replicator.simulate_new_leader()
    maintenance.update_nodes()
    clock.advance(SILENCE_S - 1)
    maintenance.update_nodes()
    assert node_states(catalogue)["beats"] == "ready"
    clock.advance(1)
    maintenance.update_nodes()
    assert node_states(catalogue)["beats"] == "lost"


def test_leader_change_during_the_check_marks_no_node_lost(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    maintenance: CatalogueMaintenance,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The new leader has not received any heartbeats yet."""
    catalogue.nodes.heartbeat("beats")
    clock.advance(SILENCE_S)
    catalogue.nodes.heartbeat("beats")
    heartbeat = replicator.heartbeat

    def respond_as_new_leader(node: str = "") -> Future[Any]:
        replicator.simulate_new_leader()
        return heartbeat(node)

    monkeypatch.setattr(replicator, "heartbeat", respond_as_new_leader)
    maintenance.update_nodes()
    assert node_states(catalogue)["beats"] == "ready"


def test_lost_node_is_deleted_after_its_latest_ttl(
    catalogue: Catalogue, maintenance: CatalogueMaintenance, clock: ManualClock
) -> None:
    """Nodes without a TTL are never deleted."""
    catalogue.nodes.put("stays", address="10.0.0.2")
    catalogue.nodes.heartbeat("stays")
    catalogue.nodes.heartbeat("beats", ttl_s=10)
    catalogue.nodes.heartbeat("beats", ttl_s=100)
    for seconds, remaining in ((SILENCE_S, 3), (99, 3), (1, 2)):
        clock.advance(seconds)
        maintenance.update_nodes()
        assert len(node_states(catalogue)) == remaining
    assert "beats" not in node_states(catalogue)
    with pytest.raises(CommandRejected, match="node beats does not exist"):
        catalogue.nodes.heartbeat("beats")


def test_lost_leader_gives_a_retryable_error(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    maintenance: CatalogueMaintenance,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Heartbeats and lists are safe to repeat, so they never raise OutcomeUnknown."""
    catalogue.nodes.heartbeat("beats")
    gone: Future[Any] = Future()
    gone.set_exception(OutcomeUnknown("the leader is gone"))
    monkeypatch.setattr(replicator, "heartbeat", lambda _name="": gone)
    for call in (lambda: catalogue.nodes.heartbeat("beats"), catalogue.nodes.list):
        with pytest.raises(NoLeader, match="the leader is gone"):
            call()


@pytest.mark.parametrize("ttl_s", [0, -1, True, 1.5, "60"])
def test_ttl_must_be_a_positive_integer(
    catalogue: Catalogue, maintenance: CatalogueMaintenance, ttl_s: object
) -> None:
    with pytest.raises(CommandRejected, match="not a positive integer"):
        catalogue.nodes.heartbeat("beats", ttl_s=ttl_s)  # type: ignore[arg-type]
    assert node_states(catalogue)["beats"] is None
