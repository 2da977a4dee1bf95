"""Runs many seeds of the simulator: python -m tests.harness.simulate --seeds 500

A seed decides everything: one, three or five nodes, the log in memory or (each fifth seed) the real
one on files, every fault. A seed that breaks a promise is printed with the command that shows it
again; the exit code is then 1. With `--without guard` or `--without sync` a protection is taken
away, to see that the simulator notices. `--generations` runs restores and old nodes that come back
instead (tests/harness/simulated_generations.py); `--without fencing` means that world. `--locks`
runs processes that want one lock (tests/harness/simulated_locks.py), as `--without lock-...` does.
`--backups` and `--without backup-...` check restores (tests/harness/simulated_backups.py).
"""

from __future__ import annotations

import argparse
import logging
import multiprocessing
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from .invariants import Violation
from .simulated_backups import BackupModel
from .simulated_generations import Generations
from .simulated_links import UNFENCED, Fencing
from .simulated_locks import run_world
from .simulator import DEFECTS, World
from .weakened import WITHOUT, Parts
from .weakened_backups import BACKUPS_WITHOUT, remove_rule
from .weakened_locks import LOCKS_WITHOUT, Rules

SECONDS: Final = 20.0  # simulated, with faults; then it has to calm down
LOCKS_SECONDS: Final = 30.0
LOCKS_VOTERS: Final = (3, 5, 3, 1)
VOTERS: Final = (1, 3, 5)
FENCING: Final = "fencing"  # the protection of the other world
FILES_EACH: Final = 5  # each so many-th seed runs on files


@dataclass(frozen=True, slots=True)
class Run:
    """What one seed gave: `violation` is None when every promise was kept."""

    seed: int
    violation: str | None
    stats: Counter[str]
    digest: str
    world: str = ""  # "", "generations", "locks" or "backups"

    def command(self, without: str | None = None) -> str:
        """What shows it again."""
        weaker = f" --without {without}" if without else ""
        world = f" --{self.world}" if self.world else ""
        return f"scripts/simulate --seeds 1 --start {self.seed}{world}{weaker}"


def run_seed(seed: int, without: str | None = None, seconds: float = SECONDS) -> Run:
    """One run; the same seed gives the same run everywhere."""
    parts = Parts() if without is None else WITHOUT[without]
    with tempfile.TemporaryDirectory(prefix="heroctl-sim-") as folder:
        files = seed % FILES_EACH == FILES_EACH - 1 and without is None
        world = World(
            seed, VOTERS[seed % len(VOTERS)], parts=parts, folder=Path(folder) if files else None
        )
        try:
            world.run(seconds)
        except DEFECTS as error:
            what = str(error) if isinstance(error, Violation) else f"a defect: {error!r}"
            violation = f"after {world.now_s:.2f} s: {what}"
            return Run(seed, violation, world.stats, world.digest())
        finally:
            world.close()
        return Run(seed, None, world.stats, world.digest())


def run_generations(seed: int, without: str | None = None) -> Run:
    """One run of three machines whose operator restores; the same everywhere."""
    with tempfile.TemporaryDirectory(prefix="heroctl-sim-") as folder:
        world = Generations(seed, Path(folder), UNFENCED if without == FENCING else Fencing())
        violation = None
        logging.disable(logging.CRITICAL)  # nodes say loudly what is all part of it here
        try:
            world.run()
        except Violation as error:
            violation = f"after {world.now_s:.2f} s: {error}"
        finally:
            logging.disable(logging.NOTSET)
            world.close()
        return Run(seed, violation, world.stats, world.digest(), "generations")


def run_locks(seed: int, without: str | None = None) -> Run:
    """One run of processes that want a lock; the same everywhere."""
    rules = Rules() if without is None else LOCKS_WITHOUT[without]
    world, violation = run_world(seed, rules, LOCKS_VOTERS[seed % len(LOCKS_VOTERS)], LOCKS_SECONDS)
    return Run(seed, violation, world.stats, world.digest(), "locks")


def run_backups(seed: int, without: str | None = None) -> Run:
    """Check the restores of one random backup history."""
    with tempfile.TemporaryDirectory(prefix="heroctl-sim-") as directory, remove_rule(without):
        model, violation = BackupModel(seed, Path(directory)), None
        try:
            model.run()
        except DEFECTS as error:
            violation = str(error) if isinstance(error, Violation) else f"a defect: {error!r}"
        return Run(seed, violation, model.stats, model.digest(), "backups")


_WORLDS: Final = {
    "": run_seed,
    "generations": run_generations,
    "locks": run_locks,
    "backups": run_backups,
}


def run_seeds(
    seeds: Iterable[int], without: str | None = None, jobs: int = 1, *, world: str = ""
) -> Iterator[Run]:
    """The runs, in processes of their own when `jobs` is above 1, as they end."""
    run = partial(_WORLDS[world], without=without)
    if jobs == 1:
        yield from map(run, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap_unordered(run, seeds, chunksize=2)


def main(arguments: Sequence[str] | None = None) -> int:
    """0 when every seed kept every promise, else 1."""
    parser = argparse.ArgumentParser(
        prog="scripts/simulate", description="runs the deterministic simulation of a cluster"
    )
    parser.add_argument("--seeds", type=int, default=100, metavar="N", help="how many (100)")
    parser.add_argument("--start", type=int, default=0, metavar="S", help="the first (0)")
    parser.add_argument(
        "--without",
        choices=sorted({*WITHOUT, *LOCKS_WITHOUT, *BACKUPS_WITHOUT, FENCING}),
        help="take a protection away",
    )
    parser.add_argument(
        "--generations", dest="world", action="store_const", const="generations",
        help="restores, and old nodes that come back",
    )  # fmt: skip
    parser.add_argument(
        "--locks", dest="world", action="store_const", const="locks", help="who has a lock"
    )
    parser.add_argument(
        "--backups", dest="world", action="store_const", const="backups",
        help="which state a restore selects",
    )  # fmt: skip
    parser.add_argument(
        "--jobs", type=int, default=min(2, os.cpu_count() or 1), metavar="J", help="processes"
    )
    given = parser.parse_args(arguments)
    started_s = time.monotonic()
    stats: Counter[str] = Counter()
    failed = 0
    seeds = range(given.start, given.start + given.seeds)
    own = "generations" if given.without == FENCING else "locks"
    own = "backups" if given.without in BACKUPS_WITHOUT else own
    world = given.world or ("" if given.without in {None, *WITHOUT} else own)
    if given.without is not None and world != ("" if given.without in WITHOUT else own):
        parser.error(f"--without {given.without} is for another world: leave --{world} out")
    jobs = min(given.jobs, given.seeds)
    for run in run_seeds(seeds, given.without, jobs, world=world):
        stats.update(run.stats)
        if run.violation is not None:
            failed += 1
            print(f"seed {run.seed}: {run.violation} | {run.command(given.without)}", flush=True)
    print(f"{given.seeds} seeds, {failed} failed, {time.monotonic() - started_s:.0f} s")
    print(", ".join(f"{count} {what}" for what, count in sorted(stats.items())))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
