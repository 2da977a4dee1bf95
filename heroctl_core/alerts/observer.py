"""Gather the facts about a node and its cluster that the alert rules evaluate."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

from ..backup.health.restore_test_history import (
    filter_readable_destinations,
    find_failures,
    is_awaiting_readable_destination,
)
from ..backup.health.safety import read_evidence
from ..base.clock import DAY_MS, is_future_dated
from ..base.files.os_errors import wrap_os_errors
from ..base.isolation import Isolation
from ..base.systemd import runs_in_systemd_unit
from ..config.model import Backup
from ..raft.interface import Mode, RaftStatus, Replicator
from ..services.backup_records.backup_records import filter_copies, list_active_locations
from ..services.backup_records.backup_store import Backups as Records
from ..services.backup_records.collisions import read_collision
from ..services.backup_records.declarations import (
    CONFLICT,
    FORMER_DESTINATIONS,
    MEMBERS,
    MISSED_WRITES,
)
from ..services.backup_records.earlier_cluster import read_earlier_cluster
from ..services.coordination.tasks import Tasks
from ..state.names import TASK_LOCK_PREFIX
from ..state.rows import LOCKS
from .facts import (
    HOUR_MS,
    AlertFacts,
    BackupFacts,
    ExpiringToken,
    LimitUsage,
    RecoveryFacts,
    RestoreTestFacts,
)

if TYPE_CHECKING:
    from ..base.schedule import Schedule
    from ..crypto.renewal import Renewal
    from ..services.backup_records.damage import DamageFinding
    from ..values.jobs.status import JobStatus

T = TypeVar("T")

# The schedule intervals allowed without a success, unless a maximum age is configured.
INTERVALS_MAX: Final = 2
CATCH_UP_S: Final = 300.0  # The time that a node gets after its start to make up missed work.


@dataclass(frozen=True, slots=True, kw_only=True)
class Observer:
    """A collector of the current inputs for the alert rules. Thread-safe.

    No input has a default, because one that was forgotten would silently disable its alerts.
    """

    node: str
    data_dir: Path
    replicator: Replicator
    since_ms: Callable[[], int | None]  # When the generation started, or None without a cluster.
    certificates: Callable[[], Mapping[str, int]]  # The expiry time of each certificate file.
    plan: Callable[[], Backup]
    records: Records
    uncopied_key: Callable[[], str | None]  # See `facts.BackupFacts`.
    uptime_s: Callable[[], float]  # This clock is monotonic.
    lag_s: Callable[[], Mapping[str, float]]  # The backup lag of each destination in seconds.
    repaired: Callable[[], Mapping[str, DamageFinding]]  # See `facts.BackupFacts`.
    scheduled: Tasks
    job_statuses: Callable[[], Mapping[str, JobStatus]]
    count_refusals: Callable[[], int]
    key_problem: Callable[[], str | None]  # See `facts.BackupFacts`.
    key_file_problem: Callable[[], str | None]  # See `facts.AlertFacts`.
    agent_warnings: Callable[[int], Mapping[str, list[str]]]  # It takes the current time in ms.
    renewals: Callable[[], Mapping[str, Renewal]]
    tokens: Callable[[], tuple[ExpiringToken, ...]]
    token_time_ms: Callable[[], int]
    usage: Callable[[], tuple[LimitUsage, ...]]
    recovery: Callable[[], RecoveryFacts | None]  # It returns None without `cluster.recover`.
    hook_problems: Callable[[], Mapping[str, str]]  # See `facts.AlertFacts`.
    is_from_arguments: bool  # See `facts.AlertFacts`.
    # The uptime at which each job was first seen with too few replicas.
    _short_since_s: dict[str, float] = field(default_factory=dict, init=False)
    # The uptime at which each task was first seen without a holder.
    _unheld_since_s: dict[str, float] = field(default_factory=dict, init=False)
    # The last value of each fact.
    _last_values: dict[str, Any] = field(default_factory=dict, init=False)

    def gather_facts(self, failing: Mapping[str, str]) -> AlertFacts | None:
        """Return the current facts, or None while a node without `recover` has no cluster.

        `failing` maps each failing notification channel to its error.
        """
        since_ms = self.since_ms()
        status = self.replicator.status()
        now_ms = self.replicator.clock_ms()
        recovery = self.recovery()
        if since_ms is None and recovery is not None:
            return AlertFacts(
                now_ms=now_ms, since_ms=now_ms, node=self.node, failing=failing, recovery=recovery
            )
        if since_ms is None:
            return None
        if not status.lineage:  # The engine has yet to publish the cluster that it just stored.
            return None
        token_time_ms = self.token_time_ms()
        if is_future_dated(since_ms, now_ms):
            since_ms = now_ms - int(self.uptime_s() * 1000)
        isolation = Isolation()

        def read_fact_or_last_value(name: str, read: Callable[[], T], default: T) -> T:
            """Read a fact, or keep its last value on failure so that its alerts stay active."""
            value: T = isolation.run(f"fact {name}", read, self._last_values.get(name, default))
            self._last_values[name] = value
            return value

        jobs: Mapping[str, JobStatus] = read_fact_or_last_value("jobs", self.job_statuses, {})
        short = [n for n, job in jobs.items() if job.running < job.desired and job.state != "held"]
        members = MEMBERS.read(self.records)
        slow = status._slow_parts
        joined = members.get("joined_ms", {}) if members else {}
        return AlertFacts(
            now_ms=now_ms,
            since_ms=since_ms,
            node=self.node,
            read_only_ms=_find_read_only_since_ms(status, since_ms),
            is_joining=status.role == "learner"
            and all(member.member_id != status.member_id for member in status.members),
            is_catching_up=status.mode is Mode.STARTING and status.leader_id is not None,
            is_state_incomplete=status.mode is Mode.STARTING,
            is_starting=self.uptime_s() < CATCH_UP_S,
            contested=status.fencing == "contested",
            diverged=status.diverged,
            state_ahead_s=status.state_ahead_s,
            clocks={m.name: m.clock_ahead_s for m in status.members if m.clock_ahead_s is not None},
            silent=status.silent_s(now_ms),
            voter_count=sum(member.voter for member in status.members),
            slow_disks={m.name: m.sync_s for m in status.members if m.name in slow.disks},
            slow_links={m.name: m.rtt_s for m in status.members if m.name in slow.links},
            stalling_links=slow.stalling_links,
            joined=joined,
            removed=frozenset(joined) - {member.name for member in status.members},
            certificates=read_fact_or_last_value("certificates", self.certificates, {}),
            renewals=read_fact_or_last_value("renewals", self.renewals, {}),
            tokens=read_fact_or_last_value("tokens", self.tokens, ()),
            token_time_ms=token_time_ms,
            usage=read_fact_or_last_value("limits", self.usage, ()),
            acknowledged_ms=read_fact_or_last_value(
                "acknowledgements", self._read_acknowledgement_times_ms, {}
            ),
            disk=read_fact_or_last_value("disk", self._measure_free_and_total_disk_bytes, (1, 1)),
            data_dir=str(self.data_dir),
            has_unit=runs_in_systemd_unit(),
            is_from_arguments=self.is_from_arguments,
            failing=failing,
            hook_problems=self.hook_problems(),
            key_file_problem=read_fact_or_last_value("key files", self.key_file_problem, None),
            refused_requests=self.count_refusals(),
            backups=read_fact_or_last_value("backups", self._gather_backup_facts, None),
            recovery=recovery,
            tests=read_fact_or_last_value("restore tests", self._gather_restore_test_facts, None),
            tasks=read_fact_or_last_value("tasks", self.scheduled._list_local, ()),
            unheld=read_fact_or_last_value(
                "task holders", self._measure_task_seconds_without_holder, {}
            ),
            jobs=jobs,
            short_of_replicas=_update_durations(self._short_since_s, short, self.uptime_s()),
            agent_warnings=read_fact_or_last_value(
                "agents", lambda: self.agent_warnings(now_ms), {}
            ),
            unreadable_records=self.records._unreadable(),
            failures=isolation.failures,
        )

    def _read_acknowledgement_times_ms(self) -> Mapping[tuple[str, str], int]:
        records = self.records.acknowledgements()
        own = [record for record in records if record.node in ("", self.node)]
        return {(record.alert, record.subject): record.at_ms for record in own}

    def _measure_free_and_total_disk_bytes(self) -> tuple[int, int]:
        with wrap_os_errors(self.data_dir):
            disk = os.statvfs(self.data_dir)
        return disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize

    def _measure_task_seconds_without_holder(self) -> Mapping[str, float]:
        """Return, by scheduled task, how many seconds no process has held the task's lock."""
        now_s = self.uptime_s()
        machine = self.replicator.machine
        names = [task.name for task in self.scheduled._list_local()]
        unheld_names = [
            name for name in names if machine.get(LOCKS, TASK_LOCK_PREFIX + name) is None
        ]
        if 0 < self.replicator.status()._lock_pause_s < math.inf:
            self._unheld_since_s.clear()  # No process can hold a task until the pause has ended.
        return _update_durations(self._unheld_since_s, unheld_names, now_s)

    def _gather_backup_facts(self) -> BackupFacts | None:
        if self.replicator.machine.is_rehearsal:  # A rehearsal cluster makes no backups.
            return None
        config = self.plan()
        records = self.records
        hours = config.max_age_hours
        archives = tuple(records.archives())
        # A cluster that once had backups is still monitored.
        if not config.enabled and not archives:
            return None
        if hours:
            max_age_ms = hours * HOUR_MS
        else:
            jitter_ms = config.jitter_s * 1000
            max_age_ms = self._compute_overdue_threshold_ms(config.schedule) + jitter_ms
        if not config.enabled:
            return BackupFacts(max_age_ms=max_age_ms, are_off=True, archives=archives)
        destinations = tuple(storage.name for storage in config.storage)
        status = self.replicator.status()
        members = status.members
        evidence = read_evidence(records, status.lineage[-1].number)
        if not destinations:
            # `backup_damaged` covers only destinations, so `backup_overdue` must see the damage.
            # A missing file may have been moved to tape, and a failed test has its own alert.
            damage = {n: d.remove(lambda each: each.is_missing) for n, d in evidence.damage.items()}
            archives = tuple(replace(evidence, damage=damage).judge_stored_bytes())
        locations = list_active_locations(destinations, (member.name for member in members))
        pruned = {name: last for name, last in records.pruned().items() if name in locations}
        conflict = CONFLICT.read(records)
        return BackupFacts(
            max_age_ms=max_age_ms,
            destinations=destinations,
            directories=tuple(each.name for each in config.storage if each.type == "local"),
            has_key=bool(config.encryption_key_file or config.encryption_recipients),
            unconfirmed_ms=self._find_restore_unconfirmed_since_ms(),
            uncopied_key=self.uncopied_key(),
            former_destinations=records._load_backup_records(FORMER_DESTINATIONS),
            key_problem=self.key_problem(),
            runs=tuple(records.runs()),
            archives=tuple(filter_copies(archives, locations)),
            lag_s=self.lag_s(),
            collision=read_collision(self.replicator, records, destinations),
            damage={name: evidence.list_open_findings(name) for name in destinations},
            losses={
                name: [found for found in evidence.list_findings(name) if found.has_lost_revisions]
                for name in destinations
            },
            repaired=self.repaired(),
            conflict=conflict.get("text") if conflict else None,
            earlier_cluster=read_earlier_cluster(records, self.replicator.machine.epoch),
            missed_writes=MISSED_WRITES.read(records),
            catch_up_ms=self._find_catch_up_ms(config.schedule),
            retention_warnings={
                n: last.warning for n, last in pruned.items() if last.warning is not None
            },
        )

    def _find_restore_unconfirmed_since_ms(self) -> int | None:
        """Return since when the restored cluster has awaited confirmation, or None.

        The result is never earlier than the start of this node.
        """
        if self.replicator.status().fencing != "unconfirmed":
            return None
        now_ms = self.replicator.clock_ms()
        started_ms = now_ms - int(self.uptime_s() * 1000)
        began_ms = self.since_ms() or 0
        return max(started_ms, began_ms) if began_ms <= now_ms else started_ms

    def _gather_restore_test_facts(self) -> RestoreTestFacts | None:
        if self.replicator.machine.is_rehearsal:
            return None
        plan = self.plan().test_restore
        ended = tuple(self.records.restore_tests())
        destinations = [storage.name for storage in self.plan().storage]
        archives = self.records.archives()
        readable = filter_readable_destinations(destinations, archives)
        failed = tuple(failure.test for failure in find_failures(ended, readable))
        if not plan.enabled or is_awaiting_readable_destination(destinations, archives, ended):
            return RestoreTestFacts(max_age_ms=None, failed=failed) if failed else None
        # Load croniter only if it is needed.
        from ..backup.runs.scheduling import next_test_retry_ms

        days = plan.max_age_days
        return RestoreTestFacts(
            max_age_ms=days * DAY_MS if days else self._compute_overdue_threshold_ms(plan.schedule),
            failed=failed,
            ended=ended,
            again_ms=next_test_retry_ms(ended),
            catch_up_ms=self._find_catch_up_ms(plan.schedule),
        )

    def _find_catch_up_ms(self, cron: str) -> int:
        """Return when a schedule was last due before this node started, or 0 after CATCH_UP_S."""
        from ..base.schedule import Schedule  # Load croniter only if it is needed.

        if (uptime_s := self.uptime_s()) >= CATCH_UP_S:
            return 0
        started_ms = self.replicator.clock_ms() - int(uptime_s * 1000)
        return next(Schedule(cron, self.plan().timezone).iter_due_backward(started_ms))

    def _compute_overdue_threshold_ms(self, cron: str) -> int:
        """Return how long a cron schedule may go without a success before it is overdue.

        When the end of daylight saving time repeats an hour, no run happens in the repeated hour,
        so the result is extended by that time.
        """
        from ..base.schedule import Schedule  # Load croniter only if it is needed.

        schedule = Schedule(cron, self.plan().timezone)
        now_ms = self.replicator.clock_ms()
        max_age_ms = INTERVALS_MAX * _get_longest_schedule_gap_ms(schedule)
        return max_age_ms + schedule.compute_clock_setback_ms(now_ms - max_age_ms - HOUR_MS, now_ms)


def _update_durations(
    since_s: dict[str, float], names: list[str], now_s: float
) -> dict[str, float]:
    """Keep only `names` in `since_s`, and return for how many seconds each has been there."""
    current = {name: since_s.get(name, now_s) for name in names}
    since_s.clear()
    since_s.update(current)
    return {name: now_s - at_s for name, at_s in current.items()}


@cache
def _get_longest_schedule_gap_ms(schedule: Schedule) -> int:
    return schedule.estimate_longest_gap_ms()


def _find_read_only_since_ms(status: RaftStatus, generation_ms: int) -> int | None:
    """Return since when the node has refused writes, or None if it accepts them.

    An empty node waits longer for a recovery than the alert allows. If that time counted, it would
    send a critical alert in the moment between meeting the restored cluster and joining it.
    """
    if status.mode in (Mode.NORMAL, Mode.DEGRADED):
        return None
    if status.mode is Mode.STARTING:
        return max(status.mode_since_ms, generation_ms)
    return status.mode_since_ms
