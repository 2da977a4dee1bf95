"""Gathers what one node knows of itself and its cluster."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

from ..backup.restore_test_history import filter_readable, find_failures
from ..base.clock import is_misdated
from ..base.files import faults, is_unit
from ..base.isolation import Isolation
from ..catalogue.backup_records import places_in_use, within_reach
from ..catalogue.backups import CONFLICT, TROUBLE
from ..catalogue.backups import Backups as Records
from ..catalogue.tasks import Tasks
from ..config.model import Backup
from ..raft.interface import Mode, Replicator
from ..state.rows import LOCKS
from ..state.tasks import LOCK
from .facts import DAY_MS, HOUR_MS, Backups, Facts, RestoreTests

if TYPE_CHECKING:
    from ..base.schedule import Schedule

T = TypeVar("T")

INTERVALS_MAX: Final = 2  # without a success, where no age is configured


@dataclass(frozen=True, slots=True)
class Observer:
    """Gives the facts of the moment. Any thread."""

    node: str
    data_dir: Path
    replicator: Replicator
    since_ms: Callable[[], int | None]  # when the cluster's generation began; None: no cluster yet
    certificates: Callable[[], Mapping[str, int]]  # file: until when it is valid
    plan: Callable[[], Backup]
    records: Records
    uncopied_key: Callable[[], str | None]  # see Backups of facts.py
    uptime_s: Callable[[], float]  # nobody can set this clock
    exposed: Callable[[], Mapping[str, float]]  # destination: age of the oldest change it lacks
    scheduled: Tasks
    _free_s: dict[str, float] = field(default_factory=dict, init=False)  # task: since when
    _last: dict[str, Any] = field(default_factory=dict, init=False)  # fact: its last known value

    def facts(self, failing: Mapping[str, str]) -> Facts | None:
        """None while this node belongs to no cluster. `failing`: channels that take nothing."""
        since_ms = self.since_ms()
        if since_ms is None:
            return None
        status, now_ms = self.replicator.status(), self.replicator.clock_ms()
        if is_misdated(since_ms, now_ms):
            since_ms = now_ms - int(self.uptime_s() * 1000)
        isolation = Isolation()

        def gather(name: str, read: Callable[[], T], default: T) -> T:
            """Keep the last value of a fact that fails, so that its alerts do not seem to end."""
            value: T = isolation.run(f"fact {name}", read, self._last.get(name, default))
            self._last[name] = value
            return value

        serves = status.mode in (Mode.NORMAL, Mode.DEGRADED)
        return Facts(
            now_ms=now_ms,
            since_ms=since_ms,
            node=self.node,
            read_only_ms=None if serves else status.mode_since_ms,
            contested=status.fencing == "contested",
            diverged=status.diverged,
            state_ahead_s=status.state_ahead_s,
            clocks={m.name: m.clock_ahead_s for m in status.members if m.clock_ahead_s is not None},
            silent=status.silent_s(now_ms),
            certificates=gather("certificates", self.certificates, {}),
            disk=gather("disk", self._measure_disk, (1, 1)),
            data_dir=str(self.data_dir),
            has_unit=is_unit(),
            failing=failing,
            backups=gather("backups", self._backups, None),
            tests=gather("restore tests", self._tests, None),
            tasks=gather("tasks", self.scheduled.here, ()),
            unheld=gather("task holders", self._unheld, {}),
            unreadable_records=self.records.unreadable(),
            failures=isolation.failures,
        )

    def _measure_disk(self) -> tuple[int, int]:
        with faults(self.data_dir):
            disk = os.statvfs(self.data_dir)
        return disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize

    def _unheld(self) -> Mapping[str, float]:
        """The tasks that no process has, and for how many seconds as far as this node saw it."""
        now_s, machine = self.uptime_s(), self.replicator.machine
        names = [task.name for task in self.scheduled.here()]
        free = [name for name in names if machine.get(LOCKS, LOCK + name) is None]
        since = {name: self._free_s.get(name, now_s) for name in free}
        self._free_s.clear()
        self._free_s.update(since)
        return {name: now_s - at_s for name, at_s in since.items()}

    def _backups(self) -> Backups | None:
        if self.replicator.machine.is_rehearsal:  # It is not meant to make any.
            return None
        plan, records = self.plan(), self.records
        hours, archives = plan.max_age_hours, tuple(records.archives())
        if not plan.enabled and not archives:  # who had backups once misses them
            return None
        max_age_ms = hours * HOUR_MS if hours else self._patience_ms(plan.schedule)
        if not plan.enabled:
            return Backups(max_age_ms=max_age_ms, are_off=True, archives=archives)
        destinations = tuple(storage.name for storage in plan.storage)
        members = self.replicator.status().members
        places = places_in_use(destinations, (member.name for member in members))
        pruned = {name: last for name, last in records.pruned().items() if name in places}
        return Backups(
            max_age_ms=max_age_ms,
            destinations=destinations,
            has_key=bool(plan.encryption_key_file or plan.encryption_recipients),
            unconfirmed_ms=self._unconfirmed_since_ms(),
            uncopied_key=self.uncopied_key(),
            runs=tuple(records.runs()),
            archives=tuple(within_reach(archives, places)),
            exposed=self.exposed(),
            troubles={
                name: str(found["text"])
                for name in destinations
                # Without continuous backup nobody looks whether it is over.
                if plan.continuous and (found := records.record(TROUBLE + name)) is not None
            },
            conflict=(records.record(CONFLICT) or {}).get("text"),
            kept={n: last.warning for n, last in pruned.items() if last.warning is not None},
        )

    def _unconfirmed_since_ms(self) -> int | None:
        """Return since when the generation is unconfirmed, at the earliest this node's start."""
        if self.replicator.status().fencing != "unconfirmed":
            return None
        now_ms = self.replicator.clock_ms()
        started_ms, began_ms = now_ms - int(self.uptime_s() * 1000), self.since_ms() or 0
        return max(started_ms, began_ms) if began_ms <= now_ms else started_ms

    def _tests(self) -> RestoreTests | None:
        if self.replicator.machine.is_rehearsal:
            return None
        plan, ended = self.plan().test_restore, tuple(self.records.restore_tests())
        destinations = (storage.name for storage in self.plan().storage)
        readable = filter_readable(destinations, self.records.archives())
        failed = tuple(failure.test for failure in find_failures(ended, readable))
        if not plan.enabled:
            return RestoreTests(max_age_ms=None, failed=failed) if failed else None
        from ..backup.scheduling import retest_ms  # croniter, only where something is scheduled

        days = plan.max_age_days
        return RestoreTests(
            max_age_ms=days * DAY_MS if days else self._patience_ms(plan.schedule),
            failed=failed,
            ended=ended,
            again_ms=retest_ms(ended),
        )

    def _patience_ms(self, line: str) -> int:
        """How long a schedule may go without a success; an hour that clocks repeat has no run."""
        from ..base.schedule import Schedule  # croniter, only where something is scheduled

        schedule, now_ms = Schedule(line, self.plan().timezone), self.replicator.clock_ms()
        patience_ms = INTERVALS_MAX * _longest_gap_ms(schedule)
        return patience_ms + schedule.repeated_ms(now_ms - patience_ms - HOUR_MS, now_ms)


@cache
def _longest_gap_ms(schedule: Schedule) -> int:
    return schedule.longest_gap_ms()
