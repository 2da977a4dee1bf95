"""Real nodes in simulated time end backed up, and agree on what a destination can restore."""

from __future__ import annotations

import multiprocessing
import sys
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor

import pytest

from tests.harness.simulation.simulate import run_site
from tests.harness.simulation.weakened_backups import OPERATIONS_WITHOUT

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="the simulated threads wait with epoll"),
]

AGREEMENT_SEEDS = (0, 105, 125, 145, 237)
ONCE_FAILED = (36, 246, 578, 1226, 1878, 129199)
# After a change to the model, find new seeds with: scripts/simulate --seeds 300 --without RULE
CAUGHT_BY = {
    "backup-collision": (13, "silent loss"),
    "backup-junk": (7, "no backup"),
    "backup-moved": (326770988, "false alarm"),
    "backup-slow": (25, "dead end"),
    "backup-restore-snapshot": (11, "no backup"),
    "backup-last-timeline": (0, "wrong state"),
    "backup-override": (0, "dead end"),
    "backup-overridden": (271, "two clusters"),
    "restore-whole-log": (0, "lost write"),
    "restore-survivor": (41, "lost write"),
    "restore-unreachable": (2, "lost write"),
    "restore-stored-end": (14, "lost write"),
    "restore-own-revocations": (22, "revived token"),
    "restore-stored-revocations": (22, "revived token"),
    "restore-audit-log": (36, "revived token"),
    "restore-undo": (2, "needless revocation"),
}


@pytest.fixture(scope="module")
def worker() -> Iterator[Executor]:
    """Yield a process of its own, because the simulation replaces all threads and clocks."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONHASHSEED", "0")
            executor.submit(int).result()
        yield executor


@pytest.mark.long
@pytest.mark.parametrize("seed", sorted({*ONCE_FAILED, *(seed for seed, _ in CAUGHT_BY.values())}))
def test_following_the_advice_ends_with_a_current_backup(worker: Executor, seed: int) -> None:
    run = worker.submit(run_site, "operations", seed).result()
    assert run.violation is None, run.command()


@pytest.mark.long
@pytest.mark.parametrize("rule", OPERATIONS_WITHOUT)
def test_removing_a_rule_is_caught(worker: Executor, rule: str) -> None:
    seed, symptom = CAUGHT_BY[rule]
    run = worker.submit(run_site, "operations", seed, rule).result()
    assert str(run.violation).startswith(symptom)


@pytest.mark.parametrize("seed", AGREEMENT_SEEDS)
def test_all_commands_name_the_same_last_revision(worker: Executor, seed: int) -> None:
    run = worker.submit(run_site, "agreement", seed).result()
    assert run.violation is None, run.command()


def test_a_status_that_ignores_findings_is_caught(worker: Executor) -> None:
    run = worker.submit(run_site, "agreement", 0, "backup-evidence").result()
    assert str(run.violation).startswith("disagreement")


@pytest.mark.parametrize("seed", [22, 43])
def test_restores_keep_writes_and_revocations(worker: Executor, seed: int) -> None:
    run = worker.submit(run_site, "operations", seed).result()
    assert run.violation is None, run.command()
    assert run.stats["restores without a permission"] and run.stats["checks of revoked tokens"]


def test_a_seed_repeats(worker: Executor) -> None:
    first, second = worker.map(run_site, ["operations"] * 2, [24] * 2)
    assert first == second
