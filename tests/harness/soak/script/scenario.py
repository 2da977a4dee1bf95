"""Run the script every six hours, kill some of its runs, and record what they leave behind."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

from ..checks import RETENTION_DAYS
from ..site import START, SoakFailure
from . import observations
from .kills import Kill, Phase, PhaseLength, choose_kill, choose_killed_runs
from .results import RestoreRecord, RunRecord, ScriptHistory, Usage, count_kills
from .site import ScriptSite

_RUNS_PER_DAY: Final = 4
_INTERVAL_H: Final = 24 // _RUNS_PER_DAY
_ROWS_PER_RUN: Final = 10
_RUNS_PER_RESTORE: Final = 21  # This is no multiple of a day's runs, so the hour varies.
_ESTIMATED_LENGTHS: Final = {  # A kill on the first day has no similar run to go by.
    Phase.OPEN: PhaseLength(0.7, 3),
    Phase.WRITE: PhaseLength(0.01, _ROWS_PER_RUN),
    Phase.CLOSE: PhaseLength(0.1, 1),
}


class Variant(StrEnum):
    """What a run finds of the previous one."""

    KEPT_DISK = "kept disk"
    EMPTY_DISK = "empty disk"  # The script passes `recover=True`.


@dataclass(frozen=True, slots=True)
class ScriptOptions:
    """The options of a test. Without `retention_days`, the script passes only the bucket's URL."""

    day_count: int
    seed: int
    retention_days: int | None = None

    @property
    def effective_retention_days(self) -> int:
        """The number of days for which snapshots are kept."""
        return self.retention_days or RETENTION_DAYS


class ScriptScenario:
    """The life of one variant of the script."""

    def __init__(self, site: ScriptSite, variant: Variant, options: ScriptOptions) -> None:
        self._site = site
        self._variant = variant
        self._options = options
        self._run_count = options.day_count * _RUNS_PER_DAY
        self._killed_runs = choose_killed_runs(Random(f"{options.seed} {variant}"), self._run_count)
        self._lengths = [dict(_ESTIMATED_LENGTHS) for _ in range(_RUNS_PER_DAY)]  # By the hour.
        self._rows: dict[str, str] = {}
        self._runs: list[RunRecord] = []
        self._daily_usage: list[Usage] = []
        self._restores: list[RestoreRecord] = []

    def run_day(self) -> Usage:
        """Run the script for a day, and return what the bucket and the disk then hold.

        Raises:
            SoakFailure: A run needs an operator.
        """
        for _ in range(_RUNS_PER_DAY):
            self._run_script(len(self._runs))
        usage: dict[str, float] = {**observations.count_objects(self._site.list_upload_times())}
        if self._variant is Variant.KEPT_DISK:
            sizes = self._site.list_file_sizes()
            usage |= {"files on disk": len(sizes), "MB on disk": round(sum(sizes) / 1e6, 1)}
        self._daily_usage.append(usage)
        return usage

    def build_history(self, failure: str | None) -> ScriptHistory:
        """Return what was measured so far."""
        return ScriptHistory(self._runs, self._daily_usage, self._restores, failure)

    def _run_script(self, index: int) -> None:
        site = self._site
        day, slot = divmod(index, _RUNS_PER_DAY)
        name = f"day {day + 1}, run {slot + 1}"
        rows = {
            f"runs/{index}/{number}": f"{name}, row {number}" for number in range(_ROWS_PER_RUN)
        }
        if self._variant is Variant.EMPTY_DISK and site.disk.exists():
            shutil.rmtree(site.disk)
        site.clock.step(START.timestamp() + (index + 1) * _INTERVAL_H * 3600 - site.clock.now_s())
        outcome, log = site.run_script(
            f"day-{day + 1}-run-{slot + 1}", self._build_arguments(), rows, self._plan_kill(index)
        )
        warnings = observations.list_warnings(log)
        if outcome.failure:
            last_words = (warnings if "hangs" in outcome.failure else log.splitlines())[-1:]
            raise SoakFailure(": ".join([f"{name} {outcome.failure}", *last_words]))
        follows_kill = index > 0 and self._runs[-1].killed_in is not None
        age_s = observations.measure_snapshot_age_s(site.list_upload_times(), site.clock.now_s())
        self._runs.append(RunRecord(name, outcome.killed_in, follows_kill, age_s, warnings))
        if outcome.killed_in is not None:
            return
        self._rows |= rows
        if not follows_kill:
            self._lengths[slot] |= outcome.lengths
        if follows_kill or index % _RUNS_PER_RESTORE == 0 or index == self._run_count - 1:
            self._restores.append(self._restore(name))

    def _build_arguments(self) -> dict[str, object]:
        backup: object = self._site.url
        if self._options.retention_days is not None:
            backup = {"storage": [backup], "retention_days": self._options.retention_days}
        return {"backup": backup, "recover": self._variant is Variant.EMPTY_DISK}

    def _plan_kill(self, index: int) -> Kill | None:
        """Return the kill that is due. One that has missed its phase passes to the next run."""
        counts = count_kills(self._runs)
        due_count = sum(killed <= index for killed in self._killed_runs)
        if counts.total() >= due_count or index == self._run_count - 1:
            return None
        random = Random(f"{self._options.seed} {self._variant} {index}")
        return choose_kill(random, counts, self._lengths[index % _RUNS_PER_DAY])

    def _restore(self, name: str) -> RestoreRecord:
        try:
            restored = self._site.restore_rows()
        except SoakFailure as error:
            return RestoreRecord(name, len(self._rows), len(self._rows), str(error))
        missing_count = sum(restored.get(row) != value for row, value in self._rows.items())
        return RestoreRecord(name, len(self._rows), missing_count)
