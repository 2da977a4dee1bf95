"""The engine keeps its invariants under all simulated faults, and seeds are deterministic."""

from __future__ import annotations

import math
import os
import subprocess
import sys
from collections import Counter
from functools import cache
from pathlib import Path
from unittest.mock import Mock

import pytest

from heroctl_core.raft.consensus import catch_up
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.health.stalls import StallDetector
from tests.harness.simulation.simulate import Run, main, run_seed, run_seeds

pytestmark = pytest.mark.slow

# A seed always gives the same run, so the tests of this module share their runs.
run_once = cache(run_seed)

SEEDS = 40
CI_SEEDS = 20


def read_recorded_seeds() -> list[tuple[int, str]]:
    """Return each regression seed with the name of its simulation, which is empty for Raft."""
    lines = (Path(__file__).parent / "recorded_seeds.txt").read_text().splitlines()
    rows = [line.split() for line in lines if not line.startswith("#")]
    return [(int(seed), word[2:] if word.startswith("--") else "") for seed, word, *_ in rows]


@pytest.mark.parametrize(
    "seed",
    [
        seed if seed < CI_SEEDS else pytest.param(seed, marks=pytest.mark.long)
        for seed in range(SEEDS)
    ],
)
def test_seed_keeps_all_invariants(seed: int) -> None:
    """Seeds run 1, 3 or 5 nodes through 20 s of faults; every fifth uses real files."""
    run = run_once(seed)
    assert run.violation is None, run.command()


@pytest.mark.parametrize(("seed", "world"), read_recorded_seeds())
def test_regression_seed_passes(seed: int, world: str) -> None:
    [run] = run_seeds([seed], world=world)
    assert run.violation is None, run.command()


def test_seeds_exercise_every_fault() -> None:
    stats: Counter[str] = Counter()
    for run in map(run_once, range(25)):
        stats.update(run.stats)
    least = {
        "crashes": 100,
        "crashes inside a turn": 10,
        "partitions both": 20,
        "partitions into": 10,
        "partitions one way": 10,
        "partitions out": 10,
        "cuts that nobody noticed at once": 30,
        "splits": 10,
        "stalls": 5,
        "stalled connections": 10,
        "dead connections": 10,
        "partial frames": 100,
        "notices of partial frames": 20,
        "reconnections": 20,
        "clocks at another rate": 5,
        "stopped: log_full": 5,
        "leaders": 40,
        "truncate": 5,  # followers whose uncommitted tail was replaced
        "compacted": 40,
        "installed": 5,
        "joins": 10,
        "voters added": 10,
        "members removed": 3,
        "replacements": 5,
        "other addresses": 5,
        "states compared": 15,
        "remove: done": 3,
        "transfer: done": 3,
        "reads answered": 1000,
        "stale reads": 1000,
        "writes applied": 1000,
        "writes tried again": 200,
    }
    missing = {what: stats[what] for what, count in least.items() if stats[what] < count}
    assert not missing


def test_excused_stalls_and_early_snapshots_keep_all_invariants(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Every node counts as embedded, and a follower that missed any entry gets a new snapshot."""
    create_detector = StallDetector.__init__
    shortcut = Mock(wraps=catch_up.SnapshotShortcut)

    def create_patient_detector(self: StallDetector, node: RaftNode, _: object) -> None:
        create_detector(self, node, lambda member: 0.0 if member in node.connected else math.inf)

    monkeypatch.setattr(StallDetector, "__init__", create_patient_detector)
    monkeypatch.setattr(StallDetector, "_is_embedded", lambda *_: True)
    monkeypatch.setattr(catch_up, "MISSED_BYTES_MIN", 0)
    monkeypatch.setattr(catch_up, "_MISSED_TO_STATE_RATIO", 0)
    monkeypatch.setattr(catch_up, "SnapshotShortcut", shortcut)
    runs = list(map(run_seed, range(12)))
    assert not {run.seed: run.violation for run in runs if run.violation}
    assert shortcut.call_count >= 20 and any(run.stats["stalls"] for run in runs)


@pytest.mark.long
@pytest.mark.parametrize("seed", [2, 9, 13])
def test_seed_is_deterministic_across_processes(seed: int) -> None:
    """Seed 9 runs on real files."""
    program = (
        f"from tests.harness.simulation.simulate import run_seed; print(run_seed({seed}).digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", program],
            env=os.environ | {"PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(digests) == 1


def test_different_seeds_give_different_digests() -> None:
    assert run_once(0).digest != run_once(3).digest


def test_command_prints_how_to_repeat_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    broken = next(run for run in run_seeds(range(20), "sync") if run.violation)
    arguments = ["--seeds", "1", "--start", str(broken.seed), "--jobs", "1"]
    assert main([*arguments, "--without", "sync"]) == 1
    line = capsys.readouterr().out.splitlines()[0]
    assert line == f"seed {broken.seed}: {broken.violation} | {broken.command('sync')}"
    assert main(arguments) == 0
    assert "1 seeds, 0 failed" in capsys.readouterr().out


def test_command_prints_its_random_first_seed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The seeds are not run, because the tests must give the same result each time."""
    run = Mock(return_value=[])
    monkeypatch.setattr("tests.harness.simulation.simulate.run_seeds", run)
    starts = set()
    for _ in range(3):
        main(["--seeds", "5"])
        start = int(capsys.readouterr().out.splitlines()[0].rpartition("--start ")[2])
        assert run.call_args.args[0] == range(start, start + 5)
        starts.add(start)
    assert len(starts) > 1


@pytest.mark.parametrize("arguments", ["--seed 1", "--locks --keys", "--seeds 0", "--jobs 0"])
def test_command_rejects_mistaken_arguments(arguments: str) -> None:
    with pytest.raises(SystemExit) as raised:
        main(["--start", "0", "--seeds", "1", *arguments.split()])
    assert raised.value.code == 2


@pytest.mark.long
def test_parallel_jobs_give_same_results() -> None:
    alone = {run.seed: run for run in map(run_once, range(4))}
    assert {run.seed: run for run in run_seeds(range(4), jobs=2)} == alone
    assert isinstance(alone[0], Run)
