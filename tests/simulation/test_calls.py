"""Extension calls are serializable under all simulated faults, and each condition is needed."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.harness.simulation.calls import CALLS_WITHOUT
from tests.harness.simulation.simulate import run_calls, run_seeds

pytestmark = pytest.mark.slow

VIOLATIONS = {
    "call-reads": "but the rows had",
    "call-scans": "but the rows had",
    "call-order": "overtook",
    "call-time": "used the time",
    "call-wait": "another revision than its own",
}
EXPECTED_EVENTS = Counter(
    {f"calls {end}": 20 for end in ("applied", "refused", "unknown", "not applied")}
    | {"revision calls committed": 20, "large calls committed": 20}
    | {
        f"{kind} {end}": 20
        for kind in ("transactions", "restores")
        for end in ("committed", "rejected")
    }
    | {"stale attempts applied": 100, "parts discarded": 1, "runs that hang": 1}
)


@pytest.mark.long
def test_seeds_keep_all_invariants_and_exercise_every_kind_of_call() -> None:
    stats: Counter[str] = Counter()
    for seed in range(100):  # Any change of the engine's timing moves the rare events.
        run = run_calls(seed)
        assert run.violation is None, run.command()
        stats.update(run.stats)
        if seed >= 13 and stats >= EXPECTED_EVENTS:
            break
    assert not EXPECTED_EVENTS - stats


def test_seed_with_an_upgrade_keeps_all_invariants_and_is_deterministic() -> None:
    run = run_calls(4)
    assert run.violation is None, run.command()
    assert run.stats["transactions committed"] and run.stats["restores committed"]
    assert run.digest == run_calls(4).digest


@pytest.mark.long
@pytest.mark.parametrize("condition", CALLS_WITHOUT)
def test_seeds_fail_without_the_condition(condition: str) -> None:
    runs = run_seeds(range(10), condition, world="calls")
    assert any(VIOLATIONS[condition] in (run.violation or "") for run in runs)
