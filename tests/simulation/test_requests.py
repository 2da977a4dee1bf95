"""Whatever requests to a bucket fail, the status keeps its promises and backups resume."""

from __future__ import annotations

import pytest

from tests.harness.simulation.simulate import run_requests
from tests.harness.simulation.weakened_backups import REQUESTS_WITHOUT

pytestmark = pytest.mark.slow

# After a change to the model, find new seeds with: scripts/simulate --seeds 200 --without RULE
CAUGHT_BY = {
    "backup-upload-evidence": (31, "broken promise"),
    "backup-failing-snapshot": (32, "no backup"),
    "backup-retried-statuses": (1, "needless refusal"),
}


@pytest.mark.parametrize("seed", range(6))
def test_reported_recovery_point_can_be_restored(seed: int) -> None:
    run = run_requests(seed)
    assert run.violation is None, run.command()
    assert run.stats["failed requests"] and run.stats["kept promises"]


@pytest.mark.parametrize("rule", REQUESTS_WITHOUT)
def test_removing_a_rule_is_caught(rule: str) -> None:
    seed, symptom = CAUGHT_BY[rule]
    assert run_requests(seed).violation is None
    assert str(run_requests(seed, rule).violation).startswith(symptom)
