"""A lost cluster recovers by itself, a copy does not, and each rule that makes it so is needed."""

from __future__ import annotations

import multiprocessing
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from functools import cache

import pytest

from tests.harness.simulation.auto_recovery.real_nodes import EPISODES
from tests.harness.simulation.auto_recovery.weakened import RECOVERY_WITHOUT
from tests.harness.simulation.simulate import main, run_real_recovery, run_recover

pytestmark = pytest.mark.slow

# A seed always gives the same run, so the tests of this module share their runs.
run_once = cache(run_recover)

SEEDS = range(16)
# For each rule, the seed at which the search for a failure starts, and the expected violation.
FAILURES = {
    "recover-hold": (0, "answers reads as an empty cluster"),
    "recover-unreadable": (3, "answers reads as an empty cluster"),
    "recover-silence": (1, "after a sign of life"),
    "recover-outage": (103, "while production runs"),
    "recover-marker": (2, "did not end this wait"),
    "recover-recheck": (137, "after a sign of life"),
    "recover-addresses": (1, "the backups of other machines"),
    "recover-peers": (0, "although a peer has data"),
    "recover-one-restorer": (4, "although a peer has data"),
    "recover-loss": (3, "a damaged state"),
    "recover-sign-age": (30, "ran on without recover"),
    "recover-hint": (3, "the printed command was refused"),
}


@pytest.mark.parametrize("seed", SEEDS)
def test_invariants_hold(seed: int) -> None:
    run = run_once(seed)
    assert run.violation is None, run.command()


def test_seeds_exercise_every_kind_of_history() -> None:
    stats: Counter[str] = Counter()
    for run in map(run_once, SEEDS):
        stats.update(run.stats)
    events = {
        "automatic restores of production",
        "crashes during a restore",
        "episodes: lose all disks during a key change",
        "hints followed: --force-bootstrap",
        "hints followed: give it its own destination",
        "outages",
        "reads refused",
        "second losses",
    }
    assert not {event for event in events if not stats[event]}


def test_seed_is_deterministic() -> None:
    assert run_recover(0).digest == run_once(0).digest


@pytest.mark.parametrize("rule", RECOVERY_WITHOUT)
def test_removing_a_rule_is_caught(rule: str) -> None:
    start, words = FAILURES[rule]
    runs = (run_recover(seed, rule) for seed in range(start, start + 300))
    assert any(words in (run.violation or "") for run in runs)


def test_command_prints_how_to_repeat_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "1", "--without", "recover-hold"]) == 1
    command = "scripts/simulate --seeds 1 --start 0 --recover --without recover-hold"
    assert capsys.readouterr().out.splitlines()[0].endswith(command)


@pytest.fixture(scope="module")
def worker() -> Iterator[Executor]:
    """Yield a process of its own, because real nodes need all threads and clocks replaced."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
        yield executor


@pytest.mark.long
@pytest.mark.process
@pytest.mark.skipif(sys.platform != "linux", reason="the simulated threads wait with epoll")
@pytest.mark.parametrize("episode", EPISODES)
def test_real_node_recovers(worker: Executor, episode: str) -> None:
    assert worker.submit(run_real_recovery, 0, None, episode).result().violation is None
