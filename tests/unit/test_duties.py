"""What a node does on its own: forgetting old metric samples and expired tokens when it leads."""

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
from tests.harness.replicator import InMemoryReplicator

NOW_MS = 1_790_000_000_000


@pytest.mark.parametrize("error", [NoLeader("nobody leads"), TimeoutError(), KeyError("defect")])
def test_a_duty_that_fails_keeps_no_other_from_its_turn(error: Exception) -> None:
    """It is tried again at the next look, whatever it was."""
    done: list[str] = []

    def fail() -> None:
        done.append("fail")
        raise error

    duties = PeriodicRunner(fail, lambda: done.append("next"))
    duties.run_all()
    duties.run_all()
    assert done == ["fail", "next"] * 2


def test_what_rests_while_it_is_paused() -> None:
    """Only the duties that are named so, and each keeps its name for the log."""
    done: list[str] = []
    paused = [True]

    def expire() -> None:
        done.append("expire")

    resting = skip_while_paused(lambda: paused[0], expire)
    duties = PeriodicRunner(*resting, lambda: done.append("always"))
    duties.run_all()
    paused[0] = False
    duties.run_all()
    assert done == ["always", "expire", "always"]
    assert resting[0].__qualname__ == expire.__qualname__


def test_samples_are_forgotten_after_seven_days_and_nothing_is_proposed_in_between() -> None:
    """A block goes when all of it has left the window; the rest is left alone."""
    clock = ManualClock(time_ms=NOW_MS)
    replicator = InMemoryReplicator(clock)
    keyring = Keyring.create()
    catalogue = Catalogue(replicator, lambda: keyring)
    upkeep = CatalogueMaintenance(replicator, catalogue)
    catalogue.metrics.append("cpu", [(NOW_MS, 1.0)], labels={"node": "a"})
    upkeep.expire_metrics()
    upkeep.expire_metrics()
    revision = replicator.machine.revision
    assert revision <= 2 and len(catalogue.metrics.get("cpu")) == 1

    clock.advance((limits.METRIC_WINDOW_MS + 2 * BLOCK_MS) / 1000)
    upkeep.expire_metrics()
    assert replicator.machine.revision == revision + 1
    assert catalogue.metrics.get("cpu") == []


def test_a_leader_whose_clock_is_ahead_forgets_nothing() -> None:
    """What is old is said by the state's time, not by one machine: a whole history would go, and
    tokens that are good."""
    replicator = InMemoryReplicator(ManualClock(time_ms=NOW_MS))
    keyring = Keyring.create()
    catalogue = Catalogue(replicator, lambda: keyring)
    catalogue.metrics.append("cpu", [(NOW_MS, 1.0)])
    catalogue.acl.tokens.put("good", expires_ms=NOW_MS + 24 * 3600 * 1000)
    upkeep = CatalogueMaintenance(replicator, catalogue)
    replicator.clock_ms = lambda: NOW_MS + 365 * 24 * 3_600_000  # type: ignore[method-assign]
    upkeep.expire_metrics()
    upkeep.expire_tokens()
    assert len(catalogue.metrics.get("cpu")) == len(catalogue.acl.tokens.list()) == 1


def test_tokens_are_forgotten_a_day_after_they_expired() -> None:
    """Within an hour after that; a node without a quorum leaves them alone, and nothing happens to
    a token that does not expire."""
    clock = ManualClock(time_ms=NOW_MS)
    replicator = InMemoryReplicator(clock)
    keyring = Keyring.create()
    catalogue = Catalogue(replicator, lambda: keyring)
    tokens = catalogue.acl.tokens
    tokens.put("stays")
    tokens.put("late", expires_ms=NOW_MS + 1)
    tokens.put("old", expires_ms=NOW_MS)
    upkeep = CatalogueMaintenance(replicator, catalogue)
    clock.advance(24 * 3600)
    replicator.go_read_only()
    upkeep.expire_tokens()
    assert len(tokens.list(consistency="stale")) == 3
    replicator.go_normal()
    upkeep.expire_tokens()
    assert [token.name for token in tokens.list()] == ["late", "stays"]
    clock.advance(3599)
    upkeep.expire_tokens()
    assert len(tokens.list()) == 2
    clock.advance(1)
    upkeep.expire_tokens()
    assert [token.name for token in tokens.list()] == ["stays"]
