"""A majority is enough for every operation, and each rule that makes it so is needed."""

from __future__ import annotations

from collections import Counter
from functools import cache

import pytest

from tests.harness.simulation.simulate import main, run_majority, run_seeds
from tests.harness.simulation.weakened_majority import MAJORITY_WITHOUT

pytestmark = pytest.mark.slow

# A seed always gives the same run, so the tests of this module share their runs.
run_once = cache(run_majority)

SEEDS = range(8)
REPLACED_DURING_A_READ = 1781
# For each rule, the seed at which the search for a failure starts, and the expected violation.
FAILURES = {
    "majority-schema": (1, "has not been contacted yet"),
    "majority-extensions": (0, "needs extension counter"),
    "majority-first-write": (6, "needs extension counter version 2"),
    "majority-dialing": (2, "returned but did not catch up"),
    "majority-silence": (0, "the connections did not recover"),
    "majority-stale-reads": (0, "served revision"),
}


@pytest.mark.parametrize("seed", [*SEEDS, REPLACED_DURING_A_READ])
def test_majority_serves_every_operation(seed: int) -> None:
    run = run_once(seed)
    assert run.violation is None, run.command()


def test_seeds_exercise_every_change() -> None:
    stats: Counter[str] = Counter()
    for run in map(run_once, SEEDS):
        stats.update(run.stats)
    events = {
        "connections replaced",
        "deploys",
        "disks replaced",
        "flapping links",
        "machines added",
        "machines removed",
        "members lost silently",
        "restarts during a join",
        "returns under a new leader",
        "returns with the old version",
        "stale reads refused",
    }
    assert not {event for event in events if not stats[event]}


def test_seed_is_deterministic() -> None:
    assert run_majority(0).digest == run_once(0).digest


@pytest.mark.parametrize("rule", MAJORITY_WITHOUT)
def test_removing_a_rule_is_caught(rule: str) -> None:
    start, words = FAILURES[rule]
    runs = run_seeds(range(start, start + 100), rule, world="majority")
    assert any(words in (run.violation or "") for run in runs)


def test_command_prints_how_to_repeat_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "1", "--start", "0", "--without", "majority-stale-reads"]) == 1
    command = "scripts/simulate --seeds 1 --start 0 --majority --without majority-stale-reads"
    assert capsys.readouterr().out.splitlines()[0].endswith(command)
