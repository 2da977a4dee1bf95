"""Tests for periodic tasks and for expiring metric samples and tokens."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.base.periodic import PeriodicRunner, skip_while_paused
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.maintenance import CatalogueMaintenance
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import NoLeader
from heroctl_core.state.metrics import BLOCK_MS
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator

NOW_MS = 1_790_000_000_000


@pytest.mark.parametrize("error", [NoLeader("nobody leads"), TimeoutError(), KeyError("defect")])
def test_failing_task_does_not_stop_the_others(error: Exception) -> None:
    done: list[str] = []

    def fail() -> None:
        done.append("fail")
        raise error

    runner = PeriodicRunner(fail, lambda: done.append("next"))
    runner.run_all()
    runner.run_all()
    assert done == ["fail", "next"] * 2


def test_only_marked_tasks_are_skipped_while_paused() -> None:
    done: list[str] = []
    paused = [True]

    def expire() -> None:
        done.append("expire")

    pausable = skip_while_paused(lambda: paused[0], expire)
    runner = PeriodicRunner(*pausable, lambda: done.append("always"))
    runner.run_all()
    paused[0] = False
    runner.run_all()
    assert done == ["always", "expire", "always"]
    assert pausable[0].__qualname__ == expire.__qualname__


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
