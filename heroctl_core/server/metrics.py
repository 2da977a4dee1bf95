"""A node's own metrics in Prometheus' text format. Pure, but for what Linux says of the process.

The format is a few lines, so they are written here; names are those of docs/monitoring.md.
"""

from __future__ import annotations

import os
import resource
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path
from typing import Final

from ..base.clock import is_misdated
from ..base.isolation import Isolation
from ..catalogue.access_control.authorization import OPERATOR, Actor
from ..catalogue.backup_records import Archive, CopyState, RestoreTest, Verdict
from ..catalogue.reads import may_see_table
from ..raft.interface import COMMIT_BOUNDS_S, CommitTimes, RaftStatus
from ..values.tasks import Task
from .status import Status

Samples = Mapping[tuple[str, ...], float]


def backup_samples(
    archives: Iterable[Archive], destinations: Sequence[str], now_ms: int
) -> Mapping[str, Samples]:
    """By name of the metric; labels as metrics.FAMILIES has them. `archives` as within_reach() of
    catalogue/backup_records.py gives them. A destination that never had a copy has the time 0:
    without one no rule could see it."""
    copies = [
        (name, archive, copy) for archive in archives for name, copy in archive.copies.items()
    ]
    whole = [(name, archive) for name, archive, copy in copies if copy.state is CopyState.OK]
    sizes: Counter[str] = Counter()
    for name, archive in whole:
        sizes[name] += archive.size_bytes
    return {
        "heroctl_backup_last_success_timestamp_seconds": _newest(
            (
                *(((name,), 0) for name in destinations),
                *(((name,), archive.created_ms) for name, archive in whole),
            ),
            now_ms,
        ),
        "heroctl_backup_last_attempt_timestamp_seconds": _newest(
            (((name,), copy.tried_ms) for name, _, copy in copies), now_ms
        ),
        "heroctl_backup_size_bytes": {(name,): size for name, size in sizes.items()},
        "heroctl_backup_copies": Counter((name, str(copy.state)) for name, _, copy in copies),
    }


def restore_test_samples(tests: Sequence[RestoreTest], now_ms: int) -> Mapping[str, Samples]:
    """Of the newest test, which is the first; nothing before there was one."""
    if not tests:
        return {}
    last = tests[0]
    passed = (((), test.ended_ms) for test in tests if test.verdict is Verdict.PASSED)
    return {
        "heroctl_restore_test_last_success_timestamp_seconds": _newest(passed, now_ms),
        "heroctl_restore_test_last_verdict": {
            (str(verdict),): int(verdict is last.verdict) for verdict in Verdict
        },
        "heroctl_restore_test_duration_seconds": {(): (last.ended_ms - last.started_ms) / 1000},
    }


def task_samples(tasks: Iterable[Task]) -> Mapping[str, Samples]:
    """By name of the metric."""
    return {
        "heroctl_task_last_success_timestamp_seconds": {
            (task.name,): task.done_ms / 1000 for task in tasks
        },
        "heroctl_task_next_run_timestamp_seconds": {
            (task.name,): task.next_ms / 1000 for task in tasks if task.next_ms is not None
        },
    }


def _newest(times: Iterable[tuple[tuple[str, ...], int]], now_ms: int) -> Samples:
    """By labels. What a wrong clock dated ahead would silence who waits for a success."""
    found: dict[tuple[str, ...], float] = {}
    for labels, time_ms in times:
        if not is_misdated(time_ms, now_ms):
            found[labels] = max(found.get(labels, 0.0), time_ms / 1000)
    return found


CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Value = float | Samples | CommitTimes


@dataclass(frozen=True, slots=True)
class Family:
    """What a metric is, and the names of its labels."""

    kind: str
    help: str
    labels: tuple[str, ...] = ()


FAMILIES: Final[dict[str, Family]] = {
    "heroctl_raft_has_quorum": Family(
        "gauge", "1 while this node hears a majority of voters that can elect a leader."
    ),
    "heroctl_raft_is_leader": Family("gauge", "1 while this node leads."),
    "heroctl_raft_tick_age_seconds": Family("gauge", "Seconds since the engine's last turn."),
    "heroctl_raft_log_entries": Family("gauge", "Entries in the log, not yet compacted."),
    "heroctl_raft_commit_seconds": Family(
        "histogram", "From the moment a write came to this node until its outcome was known."
    ),
    "heroctl_raft_leader_changes_total": Family(
        "counter", "How often this node saw another leader."
    ),
    "heroctl_raft_failed_installs_total": Family(
        "counter", "Snapshots of a leader that could not be loaded."
    ),
    "heroctl_raft_peers_cut_off_total": Family(
        "counter", "Connections ended because the peer sent rubbish."
    ),
    "heroctl_clock_ahead_seconds": Family(
        "gauge", "This node's clock, of what most members' clocks show."
    ),
    "heroctl_state_ahead_seconds": Family(
        "gauge", "The time by which the state stamps and expires, of the real one."
    ),
    "heroctl_read_only_seconds_total": Family("counter", "Time without a quorum, since the start."),
    "heroctl_generation": Family("gauge", "Rises with each offline restore or forced bootstrap."),
    "heroctl_revision": Family("gauge", "Revision of the state."),
    "heroctl_state_rows": Family("gauge", "Rows of each kind.", ("kind",)),
    "heroctl_tls_certificate_expiry_timestamp_seconds": Family(
        "gauge", "Until when the certificates are valid; absent without TLS.", ("kind",)
    ),
    "heroctl_backup_last_success_timestamp_seconds": Family(
        "gauge", "When the newest snapshot with a verified copy there was made.", ("dest",)
    ),
    "heroctl_backup_last_attempt_timestamp_seconds": Family(
        "gauge", "When a copy was last stored there, or tried to.", ("dest",)
    ),
    "heroctl_backup_duration_seconds": Family(
        "gauge", "Of the newest backup that this node made, by phase.", ("phase",)
    ),
    "heroctl_backup_size_bytes": Family("gauge", "Of all verified copies there.", ("dest",)),
    "heroctl_backup_failures_total": Family(
        "counter", "What this node could not save or store, since its start.", ("dest", "reason")
    ),
    "heroctl_backup_copies": Family("gauge", "Copies that are known.", ("dest", "state")),
    "heroctl_backup_exposure_seconds": Family(
        "gauge", "Age of the oldest change that is not there; absent without it.", ("dest",)
    ),
    "heroctl_restore_test_last_success_timestamp_seconds": Family(
        "gauge", "When a restore test last passed."
    ),
    "heroctl_restore_test_last_verdict": Family(
        "gauge", "1 for what the newest restore test said.", ("verdict",)
    ),
    "heroctl_restore_test_duration_seconds": Family("gauge", "Of the newest restore test."),
    "heroctl_task_last_success_timestamp_seconds": Family(
        "gauge", "When a run of a scheduled task was last done.", ("task",)
    ),
    "heroctl_task_next_run_timestamp_seconds": Family(
        "gauge", "When a scheduled task is due; past while a run waits.", ("task",)
    ),
    "heroctl_alerts": Family(
        "gauge", "Alerts that hold, seen from this node.", ("name", "severity")
    ),
    "heroctl_alert_failures_total": Family(
        "counter", "Messages that a channel did not take, since the start.", ("channel",)
    ),
    "heroctl_log_dropped_lines_total": Family(
        "counter", "Log lines dropped because the log output was blocked or failed."
    ),
    "heroctl_metrics_collector_failed": Family(
        "gauge", "1 if the metrics of this collector are missing from this scrape.", ("collector",)
    ),
    "process_start_time_seconds": Family("gauge", "When this process was started."),
    "process_cpu_seconds_total": Family("counter", "CPU time of this process."),
    "process_resident_memory_bytes": Family("gauge", "Memory that this process has."),
    "process_open_fds": Family("gauge", "Open files and connections."),
    "process_max_fds": Family("gauge", "How many may be open."),
}


def collect(collectors: Mapping[str, Callable[[], Mapping[str, Value]]]) -> dict[str, Value]:
    """Merge the metrics of all collectors. One that fails is reported and does not stop others."""
    isolation, values, failed = Isolation(), dict[str, Value](), dict[tuple[str, ...], float]()
    nothing: Mapping[str, Value] = {}
    for name, collector in collectors.items():
        part = f"metrics collector {name}"
        values.update(isolation.run(part, collector, nothing))
        failed[name,] = int(part in isolation.failures)
    return {**values, "heroctl_metrics_collector_failed": failed}


def exposition(status: Status, others: Mapping[str, Value], actor: Actor = OPERATOR) -> str:
    """All metrics of one look at a node; `others` has those that are no matter of its status."""
    raft = status.raft
    values: dict[str, Value] = {
        "heroctl_raft_has_quorum": int(status.has_quorum),
        "heroctl_raft_is_leader": int(raft.role == "leader"),
        "heroctl_raft_tick_age_seconds": round(raft.tick_age_s, 6),
        "heroctl_raft_log_entries": max(0, raft.last_index - raft.first_index + 1),
        "heroctl_raft_commit_seconds": raft.commits,
        "heroctl_raft_leader_changes_total": raft.leader_changes,
        "heroctl_raft_failed_installs_total": raft.failed_installs,
        "heroctl_raft_peers_cut_off_total": raft.peers_cut_off,
        "heroctl_clock_ahead_seconds": _own_clock_ahead_s(raft),
        "heroctl_state_ahead_seconds": round(raft.state_ahead_s, 3),
        "heroctl_read_only_seconds_total": round(raft.read_only_s, 3),
        "heroctl_log_dropped_lines_total": status.dropped_log_lines,
        "heroctl_generation": status.generation,
        "heroctl_revision": status.revision,
        "heroctl_state_rows": {(kind,): count for kind, count in status.rows.items()},
        "heroctl_tls_certificate_expiry_timestamp_seconds": _expiry(status),
        "heroctl_backup_failures_total": status.backup_failures,
        "heroctl_backup_duration_seconds": {
            (phase,): round(seconds, 3) for phase, seconds in status.backup_seconds.items()
        },
        "heroctl_backup_exposure_seconds": {
            (name,): round(seconds, 3)
            for name, seconds in (status.outlook.seconds if status.outlook else {}).items()
        },
        "heroctl_alerts": Counter((alert.name, str(alert.severity)) for alert in status.alerts),
        "heroctl_alert_failures_total": {
            (name,): delivery.failures for name, delivery in status.channels.items()
        },
        **others,
    }
    if not actor.operator:
        values = {name: _visible(FAMILIES[name], value, actor) for name, value in values.items()}
    return "".join(line + "\n" for name in FAMILIES for line in _family(name, values.get(name, {})))


def _visible(family: Family, value: Value, actor: Actor) -> Value:
    """Drop the samples whose first label names something that `actor` may not see."""
    if not family.labels or not isinstance(value, Mapping):
        return value
    label = family.labels[0]
    return {labels: each for labels, each in value.items() if _may_see(actor, label, labels[0])}


def _may_see(actor: Actor, label: str, name: str) -> bool:
    match label:
        case "task":
            return actor.may_see("task", name)
        case "dest":
            return actor.may_see("backup", name)
        case "channel":
            return actor.may("read", "operator", "alerts")
        case "kind":
            return may_see_table(actor, name)
    return True


def _own_clock_ahead_s(raft: RaftStatus) -> float:
    own = (member for member in raft.members if member.member_id == raft.member_id)
    return round(sum(member.clock_ahead_s or 0.0 for member in own), 3)


def _expiry(status: Status) -> Samples:
    if status.tls is None:
        return {}
    return {
        ("authority",): status.tls.authority_expires_ms // 1000,
        ("node",): status.tls.node_expires_ms // 1000,
    }


def _family(name: str, value: Value) -> Iterator[str]:
    if value == {}:
        return
    family = FAMILIES[name]
    yield f"# HELP {name} {family.help}"
    yield f"# TYPE {name} {family.kind}"
    if isinstance(value, CommitTimes):
        totals = list(accumulate(value.counts))
        for bound, total in zip((*COMMIT_BOUNDS_S, "+Inf"), totals, strict=True):
            yield f'{name}_bucket{{le="{bound}"}} {total}'
        yield f"{name}_sum {value.sum_s:.6f}"
        yield f"{name}_count {totals[-1]}"
    elif isinstance(value, Mapping):
        for labels, number in sorted(value.items()):
            named = zip(family.labels, labels, strict=True)
            told = ",".join(f'{label}="{_escaped(text)}"' for label, text in named)
            yield f"{name}{{{told}}} {number}" if told else f"{name} {number}"
    else:
        yield f"{name} {value}"


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


_PROCESS = Path("/proc/self")


def process_facts() -> Mapping[str, float]:
    """Values of now; takes about 50 µs."""
    ticks = os.sysconf("SC_CLK_TCK")
    # The name of the program stands in brackets and may have blanks; see proc(5).
    fields = (_PROCESS / "stat").read_text().rpartition(")")[2].split()
    age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - int(fields[19]) / ticks
    return {
        "process_start_time_seconds": round(time.time() - age_s, 2),
        "process_cpu_seconds_total": (int(fields[11]) + int(fields[12])) / ticks,
        "process_resident_memory_bytes": int(fields[21]) * os.sysconf("SC_PAGE_SIZE"),
        "process_open_fds": sum(1 for _ in (_PROCESS / "fd").iterdir()),
        "process_max_fds": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    }
