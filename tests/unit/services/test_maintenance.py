"""The leader marks silent nodes as lost, expires samples and tokens, and records metrics."""

from __future__ import annotations

import math
from concurrent.futures import Future
from dataclasses import replace
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import CommandRejected, NoLeader, OutcomeUnknown
from heroctl_core.raft.interface import NodeHeartbeats
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.maintenance import CatalogueMaintenance
from heroctl_core.state.backups import PAUSED
from heroctl_core.state.metrics import BLOCK_MS
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator

SILENCE_S = 60


@pytest.fixture
def maintenance(replicator: InMemoryReplicator, catalogue: Catalogue) -> CatalogueMaintenance:
    """Return the leader's maintenance, with one node for heartbeats and one that sends none."""
    created = CatalogueMaintenance(replicator, catalogue, lambda: SILENCE_S)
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


@pytest.mark.parametrize(("silence_s", "state"), [(SILENCE_S - 1, "ready"), (SILENCE_S, "lost")])
def test_stalls_of_the_leader_do_not_count_as_silence(
    replicator: InMemoryReplicator,
    catalogue: Catalogue,
    maintenance: CatalogueMaintenance,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
    silence_s: float,
    state: str,
) -> None:
    catalogue.nodes.heartbeat("beats")
    clock.advance(2 * SILENCE_S)
    response = Future[NodeHeartbeats]()
    response.set_result(NodeHeartbeats({"beats": 2 * SILENCE_S}, SILENCE_S, {"beats": silence_s}))
    monkeypatch.setattr(replicator, "heartbeat", lambda _: response)
    maintenance.update_nodes()
    assert node_states(catalogue)["beats"] == state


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


NOW_MS = 1_790_000_000_000


def test_samples_expire_after_seven_days_without_idle_writes() -> None:
    clock = ManualClock(time_ms=NOW_MS)
    replicator = InMemoryReplicator(clock)
    keyring = Keyring.create()
    catalogue = Catalogue(replicator, lambda: keyring)
    maintenance = CatalogueMaintenance(replicator, catalogue)
    catalogue.metrics.append("cpu", [(NOW_MS, 1.0)], labels={"node": "a"})
    maintenance.expire_metrics()
    maintenance.expire_metrics()
    revision = replicator.machine.revision
    assert revision <= 2 and len(catalogue.metrics.get("cpu")) == 1

    clock.advance((limits.METRIC_WINDOW_MS + 2 * BLOCK_MS) / 1000)
    maintenance.expire_metrics()
    assert replicator.machine.revision == revision + 1
    assert catalogue.metrics.get("cpu") == []


def test_leader_with_a_fast_clock_expires_nothing() -> None:
    replicator = InMemoryReplicator(ManualClock(time_ms=NOW_MS))
    keyring = Keyring.create()
    catalogue = Catalogue(replicator, lambda: keyring)
    catalogue.metrics.append("cpu", [(NOW_MS, 1.0)])
    catalogue.acl.tokens.put("good", expires_ms=NOW_MS + 24 * 3600 * 1000)
    maintenance = CatalogueMaintenance(replicator, catalogue)
    replicator.clock_ms = lambda: NOW_MS + 365 * 24 * 3_600_000  # type: ignore[method-assign]
    maintenance.expire_metrics()
    maintenance.expire_tokens()
    assert len(catalogue.metrics.get("cpu")) == len(catalogue.acl.tokens.list()) == 1


def test_tokens_are_deleted_a_day_after_they_expire() -> None:
    clock = ManualClock(time_ms=NOW_MS)
    replicator = InMemoryReplicator(clock)
    keyring = Keyring.create()
    catalogue = Catalogue(replicator, lambda: keyring)
    tokens = catalogue.acl.tokens
    tokens.put("stays")
    tokens.put("late", expires_ms=NOW_MS + 1)
    tokens.put("old", expires_ms=NOW_MS)
    maintenance = CatalogueMaintenance(replicator, catalogue)
    clock.advance(24 * 3600)
    replicator.go_read_only()
    maintenance.expire_tokens()
    assert len(tokens.list(consistency="stale")) == 3
    replicator.go_normal()
    maintenance.expire_tokens()
    assert [token.name for token in tokens.list()] == ["late", "stays"]
    clock.advance(3599)
    maintenance.expire_tokens()
    assert len(tokens.list()) == 2
    clock.advance(1)
    maintenance.expire_tokens()
    assert [token.name for token in tokens.list()] == ["stays"]


def test_leader_records_one_sample_per_minute_in_one_write(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    maintenance = CatalogueMaintenance(replicator, catalogue)
    catalogue.jobs.put("web", {})
    start_ms = clock.time_ms() // 60_000 * 60_000
    for _ in range(24):  # Simulate two minutes.
        maintenance.record_metrics()
        clock.advance(5)
    assert replicator.machine.revision in (3, 4)  # One write per minute that has started.
    (jobs,) = catalogue.metrics.get("heroctl_state_rows", labels={"kind": "jobs"})
    assert jobs.samples[:2] == ((start_ms, 1.0), (start_ms + 60_000, 1.0))
    series = {item.series: item.last for item in catalogue.metrics.list()}
    assert series["heroctl_voters_connected"] == series["heroctl_voters"] == 1
    assert {"heroctl_raft_term", "heroctl_raft_commit_index", "heroctl_revision"} <= series.keys()
    revision = replicator.machine.revision
    replicator.go_read_only()
    clock.advance(60)
    maintenance.record_metrics()
    assert replicator.machine.revision == revision


def test_leader_records_only_after_replaying_its_log(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An earlier write would fail with a needless warning. The minute is recorded afterwards."""
    maintenance = CatalogueMaintenance(replicator, catalogue)
    replaying = replace(replicator.status(), last_contact_s=math.inf)
    with monkeypatch.context() as starting:
        starting.setattr(replicator, "status", lambda: replaying)
        maintenance.record_metrics()
        assert replicator.machine.revision == 0
    maintenance.record_metrics()
    assert replicator.machine.revision == 1


def test_paused_cluster_records_no_metrics(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """A restore test compares the restored history row by row."""
    maintenance = CatalogueMaintenance(replicator, catalogue)
    catalogue.backups._change(PAUSED, lambda _: {"since_ms": 0})
    maintenance.record_metrics()
    assert catalogue.metrics.list() == []
    catalogue.backups._change(PAUSED, lambda _: None)
    maintenance.record_metrics()
    assert catalogue.metrics.list() != []
