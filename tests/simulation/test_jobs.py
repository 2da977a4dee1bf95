"""Jobs keep serving through random changes and faults, and each rule is needed for that."""

from __future__ import annotations

import pytest

from tests.harness.simulation.simulate import run_rollouts
from tests.harness.simulation.weakened_jobs import JOBS_WITHOUT

# The seed, and the invariant that it violates without the rule.
# After a change to the model, find new seeds with: scripts/simulate --seeds 100 --without RULE
CAUGHT_BY = {
    "job-holds": (2, "1"),
    "job-release": (2, "1"),
    "job-confirmation": (2, "2"),
    "job-shortage": (7, "3"),
    "job-trial": (41, "3"),
    "job-route-isolation": (8, "4"),
    "job-session": (7, "5"),
    "job-resume": (4, "5"),
    "job-restore": (75, "6"),
    "job-proxy-watch": (1, "7"),
    "job-last-resort": (9, "8a"),
    "job-survivors": (6, "8b"),
    "job-unready": (6, "8b"),
    "job-stall": (2, "8c"),
}


@pytest.mark.slow
def test_seed_gives_the_same_run_twice() -> None:
    assert run_rollouts(1) == run_rollouts(1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
def test_invariants_hold(seed: int) -> None:
    assert run_rollouts(seed).violation is None


@pytest.mark.slow
@pytest.mark.parametrize("rule", JOBS_WITHOUT)
def test_removing_a_rule_violates_an_invariant(rule: str) -> None:
    seed, invariant = CAUGHT_BY[rule]
    assert f"invariant {invariant}:" in (run_rollouts(seed, rule).violation or "")
