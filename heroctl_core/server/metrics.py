"""A node's own metrics in the Prometheus text format.

The format is simple enough to write without a library. The metric names are documented in
docs/reference/alerts-and-metrics.md. The only I/O is reading process statistics.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from ..base import portable
from ..base.clock import is_future_dated
from ..base.isolation import Isolation
from ..raft.interface import COMMIT_BOUNDS_S, CommitTimes, RaftStatus
from ..services.access_control.authorization import OPERATOR, Actor
from ..services.backup_records.backup_records import CopyState, RestoreTest, Verdict
from ..services.backup_records.copy_states import ConfirmedArchive, JudgedArchive
from ..services.reads import may_see_table
from ..values.jobs.status import JobStatus
from ..values.tasks import Task
from .status import Status

Samples = Mapping[tuple[str, ...], float]


def collect_backup_metrics(
    archives: Iterable[JudgedArchive], destinations: Sequence[str], now_ms: int
) -> Mapping[str, Samples]:
    """Return the times and sizes of the uploaded snapshots, by metric name.

    `archives` must contain only copies at locations that the cluster still uses. A destination that
    never had a copy reports the time 0, because alerting rules cannot match a missing sample.
    """
    copies = [
        (name, archive, copy) for archive in archives for name, copy in archive.copies.items()
    ]
    verified = [(name, archive) for name, archive, copy in copies if copy.state is CopyState.OK]
    sizes: Counter[str] = Counter()
    for name, archive in verified:
        sizes[name] += archive.size_bytes
    return {
        "heroctl_backup_last_success_timestamp_seconds": _find_latest_time_per_label_set(
            (
                *(((name,), 0) for name in destinations),
                *(((name,), archive.created_ms) for name, archive in verified),
            ),
            now_ms,
        ),
        "heroctl_backup_last_attempt_timestamp_seconds": _find_latest_time_per_label_set(
            (((name,), copy.tried_ms) for name, _, copy in copies), now_ms
        ),
        "heroctl_backup_size_bytes": {(name,): size for name, size in sizes.items()},
    }


def collect_copy_metrics(archives: Iterable[ConfirmedArchive]) -> Mapping[str, Samples]:
    """Return the number of copies in each state, as `heroctl backup status` shows them."""
    copies = (item for archive in archives for item in archive.copies.items())
    return {"heroctl_backup_copies": Counter((name, str(copy.state)) for name, copy in copies)}


def collect_restore_test_metrics(
    tests: Sequence[RestoreTest], now_ms: int
) -> Mapping[str, Samples]:
    """Return the restore test metrics by name, if any test exists. `tests` is newest first."""
    if not tests:
        return {}
    last = tests[0]
    passed = (((), test.ended_ms) for test in tests if test.verdict is Verdict.PASSED)
    return {
        "heroctl_restore_test_last_success_timestamp_seconds": _find_latest_time_per_label_set(
            passed, now_ms
        ),
        "heroctl_restore_test_last_verdict": {
            (str(verdict),): int(verdict is last.verdict) for verdict in Verdict
        },
        "heroctl_restore_test_duration_seconds": {(): (last.ended_ms - last.started_ms) / 1000},
    }


def collect_task_metrics(tasks: Iterable[Task]) -> Mapping[str, Samples]:
    return {
        "heroctl_task_last_success_timestamp_seconds": {
            (task.name,): task.done_ms / 1000 for task in tasks
        },
        "heroctl_task_next_run_timestamp_seconds": {
            (task.name,): task.next_ms / 1000 for task in tasks if task.next_ms is not None
        },
    }


def collect_job_metrics(statuses: Mapping[str, JobStatus]) -> Mapping[str, Samples]:
    """Return the metrics of the jobs with `run_by: heroctl` by name."""
    jobs = statuses.items()
    return {
        "heroctl_job_replicas_desired": {(name,): status.desired for name, status in jobs},
        "heroctl_job_replicas_ready": {(name,): status.running for name, status in jobs},
        "heroctl_job_state": {(name, status.state): 1 for name, status in jobs},
    }


def collect_refusal_metrics(counts: Mapping[str, int]) -> Mapping[str, Samples]:
    """Return the metric of refused requests, given their number for each route."""
    # The series without a route keeps a sum over all routes from being absent.
    samples: Samples = {(route,): count for route, count in {"": 0, **counts}.items()}
    return {"heroctl_api_refused_total": samples}


def _find_latest_time_per_label_set(
    times: Iterable[tuple[tuple[str, ...], int]], now_ms: int
) -> Samples:
    """Return the latest time for each set of labels, in seconds.

    Times that a wrong clock put in the future are ignored, because they would silence alerts about
    overdue successes.
    """
    latest: dict[tuple[str, ...], float] = {}
    for labels, time_ms in times:
        if not is_future_dated(time_ms, now_ms):
            latest[labels] = max(latest.get(labels, 0.0), time_ms / 1000)
    return latest


CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

MetricValue = float | Samples | CommitTimes


@dataclass(frozen=True, slots=True)
class MetricFamily:
    """The type, help text and label names of a metric."""

    kind: str
    help: str
    labels: tuple[str, ...] = ()


FAMILIES: Final[dict[str, MetricFamily]] = {
    "heroctl_raft_has_quorum": MetricFamily(
        "gauge", "1 while this node is in contact with a majority that can elect a leader."
    ),
    "heroctl_raft_is_leader": MetricFamily("gauge", "1 while this node is the leader."),
    "heroctl_raft_tick_age_seconds": MetricFamily(
        "gauge", "Seconds since the last iteration of the Raft event loop."
    ),
    "heroctl_raft_log_entries": MetricFamily(
        "gauge", "Number of Raft log entries not yet compacted."
    ),
    "heroctl_raft_commit_seconds": MetricFamily(
        "histogram", "Time from this node receiving a write until its outcome is known."
    ),
    "heroctl_raft_leader_changes_total": MetricFamily(
        "counter", "Number of leader changes that this node has seen."
    ),
    "heroctl_raft_failed_installs_total": MetricFamily(
        "counter", "Number of Raft snapshots from a leader that could not be installed."
    ),
    "heroctl_raft_peers_cut_off_total": MetricFamily(
        "counter", "Number of connections closed because the peer sent invalid data."
    ),
    "heroctl_raft_disk_sync_seconds": MetricFamily(
        "gauge", "Median duration of a member's latest syncs of its log.", ("member",)
    ),
    "heroctl_raft_round_trip_seconds": MetricFamily(
        "gauge", "Round-trip time from this node to a member.", ("member",)
    ),
    "heroctl_clock_ahead_seconds": MetricFamily(
        "gauge", "Seconds by which this node's clock is ahead of most members' clocks."
    ),
    "heroctl_state_ahead_seconds": MetricFamily(
        "gauge", "Seconds by which the time used for timestamps and expiry is ahead of real time."
    ),
    "heroctl_read_only_seconds_total": MetricFamily(
        "counter", "Time spent without a quorum since this node started."
    ),
    "heroctl_generation": MetricFamily(
        "gauge", "Cluster generation, which increases with an offline restore or forced bootstrap."
    ),
    "heroctl_revision": MetricFamily("gauge", "Current revision of the replicated state."),
    "heroctl_state_rows": MetricFamily("gauge", "Number of rows in the state, by kind.", ("kind",)),
    "heroctl_state_bytes": MetricFamily("gauge", "Total size of the rows in the state."),
    "heroctl_state_limit_bytes": MetricFamily(
        "gauge", "Size of the state from which this node refuses writes that grow it."
    ),
    "heroctl_memory_needed_bytes": MetricFamily(
        "gauge", "Memory that a node needs to run and to recover the state."
    ),
    "heroctl_memory_limit_bytes": MetricFamily(
        "gauge", "Memory of this node's machine or container; absent if it is unknown."
    ),
    "heroctl_tls_certificate_expiry_timestamp_seconds": MetricFamily(
        "gauge", "Expiry time of the node and CA certificates; absent without TLS.", ("kind",)
    ),
    "heroctl_backup_last_success_timestamp_seconds": MetricFamily(
        "gauge", "Creation time of the newest verified snapshot at the destination.", ("dest",)
    ),
    "heroctl_backup_last_attempt_timestamp_seconds": MetricFamily(
        "gauge", "Time of the last attempt to store a copy at the destination.", ("dest",)
    ),
    "heroctl_backup_duration_seconds": MetricFamily(
        "gauge", "Duration of the latest backup made by this node, by phase.", ("phase",)
    ),
    "heroctl_backup_size_bytes": MetricFamily(
        "gauge", "Total size of the verified copies at the destination.", ("dest",)
    ),
    "heroctl_backup_failures_total": MetricFamily(
        "counter", "Number of failures to save or upload a backup on this node.", ("dest", "reason")
    ),
    "heroctl_backup_copies": MetricFamily(
        "gauge", "Number of known backup copies, by destination and state.", ("dest", "state")
    ),
    "heroctl_backup_exposure_seconds": MetricFamily(
        "gauge",
        "Age of the oldest change not yet at the destination; absent without continuous backup.",
        ("dest",),
    ),
    "heroctl_recovery_point_seconds": MetricFamily(
        "gauge", "Age of the oldest change that a site loss would cost; infinite without a backup."
    ),
    "heroctl_restore_test_last_success_timestamp_seconds": MetricFamily(
        "gauge", "Time at which a restore test last passed."
    ),
    "heroctl_restore_test_last_verdict": MetricFamily(
        "gauge", "1 for the verdict of the latest restore test, 0 for the others.", ("verdict",)
    ),
    "heroctl_restore_test_duration_seconds": MetricFamily(
        "gauge", "Duration of the latest restore test."
    ),
    "heroctl_task_last_success_timestamp_seconds": MetricFamily(
        "gauge", "Time of the last successful run of a scheduled task.", ("task",)
    ),
    "heroctl_task_next_run_timestamp_seconds": MetricFamily(
        "gauge", "Time at which a scheduled task is due; in the past while a run waits.", ("task",)
    ),
    # Prometheus reserves the label `job` for the scraped service.
    "heroctl_job_replicas_desired": MetricFamily(
        "gauge", "Number of replicas that a job's spec asks for.", ("job_name",)
    ),
    "heroctl_job_replicas_ready": MetricFamily(
        "gauge", "Number of a job's replicas that are ready.", ("job_name",)
    ),
    "heroctl_job_state": MetricFamily(
        "gauge", "1 for the current state of a job.", ("job_name", "state")
    ),
    "heroctl_api_refused_total": MetricFamily(
        "counter", "Number of requests that this node refused as overloaded.", ("route",)
    ),
    "heroctl_alerts": MetricFamily(
        "gauge", "Number of active alerts, as seen by this node.", ("name", "severity")
    ),
    "heroctl_alert_failures_total": MetricFamily(
        "counter", "Number of notifications that could not be delivered to a channel.", ("channel",)
    ),
    "heroctl_log_dropped_lines_total": MetricFamily(
        "counter", "Log lines dropped because the log output was blocked or failed."
    ),
    "heroctl_metrics_collector_failed": MetricFamily(
        "gauge", "1 if the metrics of this collector are missing from this scrape.", ("collector",)
    ),
    "process_start_time_seconds": MetricFamily("gauge", "Start time of the process."),
    "process_cpu_seconds_total": MetricFamily("counter", "CPU time used by the process."),
    "process_resident_memory_bytes": MetricFamily("gauge", "Resident memory size of the process."),
    "process_open_fds": MetricFamily("gauge", "Number of open file descriptors."),
    "process_max_fds": MetricFamily("gauge", "Maximum number of open file descriptors."),
}


def run_collectors(
    collectors: Mapping[str, Callable[[], Mapping[str, MetricValue]]],
) -> dict[str, MetricValue]:
    """Merge the metrics of all collectors. One that fails is reported and does not stop others."""
    isolation = Isolation()
    values = dict[str, MetricValue]()
    failed = dict[tuple[str, ...], float]()
    nothing: Mapping[str, MetricValue] = {}
    for name, collector in collectors.items():
        part = f"metrics collector {name}"
        values.update(isolation.run(part, collector, nothing))
        failed[name,] = int(part in isolation.failures)
    return {**values, "heroctl_metrics_collector_failed": failed}


def render_exposition(
    status: Status, extra_metrics: Mapping[str, MetricValue], actor: Actor = OPERATOR
) -> str:
    """Render a node's status and the `extra_metrics` in the Prometheus text format."""
    raft = status.raft
    values: dict[str, MetricValue] = {
        "heroctl_raft_has_quorum": int(status.has_quorum),
        "heroctl_raft_is_leader": int(raft.role == "leader"),
        "heroctl_raft_tick_age_seconds": round(raft.tick_age_s, 6),
        "heroctl_raft_log_entries": max(0, raft.last_index - raft.first_index + 1),
        "heroctl_raft_commit_seconds": raft.commits,
        "heroctl_raft_leader_changes_total": raft.leader_changes,
        "heroctl_raft_failed_installs_total": raft.failed_installs,
        "heroctl_raft_peers_cut_off_total": raft.peers_cut_off,
        "heroctl_raft_disk_sync_seconds": {
            (member.name,): member.sync_s for member in raft.members if member.sync_s is not None
        },
        "heroctl_raft_round_trip_seconds": {
            (member.name,): member.rtt_s for member in raft.members if member.rtt_s is not None
        },
        "heroctl_clock_ahead_seconds": _get_own_clock_offset_s(raft),
        "heroctl_state_ahead_seconds": round(raft.state_ahead_s, 3),
        "heroctl_read_only_seconds_total": round(raft.read_only_s, 3),
        "heroctl_log_dropped_lines_total": status.dropped_log_lines,
        "heroctl_generation": status.generation,
        "heroctl_revision": status.revision,
        "heroctl_state_rows": {(kind,): count for kind, count in status.rows.items()},
        **_collect_sizes(status, actor),
        "heroctl_tls_certificate_expiry_timestamp_seconds": _collect_certificate_expiry(status),
        "heroctl_backup_failures_total": status.backup_failures,
        "heroctl_backup_duration_seconds": {
            (phase,): round(seconds, 3) for phase, seconds in status.backup_seconds.items()
        },
        "heroctl_backup_exposure_seconds": {
            (name,): round(seconds, 3)
            for name, seconds in (status.outlook.seconds if status.outlook else {}).items()
        },
        "heroctl_recovery_point_seconds": _collect_recovery_point(status),
        "heroctl_alerts": Counter((alert.name, str(alert.severity)) for alert in status.alerts),
        "heroctl_alert_failures_total": {
            (name,): delivery.failures for name, delivery in status.channels.items()
        },
        **extra_metrics,
    }
    if not actor.operator:
        values = {
            name: _filter_visible_samples(FAMILIES[name], value, actor)
            for name, value in values.items()
        }
    return "".join(
        line + "\n"
        for name in FAMILIES
        for line in _render_metric_family(name, values.get(name, {}))
    )


def _filter_visible_samples(family: MetricFamily, value: MetricValue, actor: Actor) -> MetricValue:
    """Drop the samples whose first label names something that `actor` may not see."""
    if not family.labels or not isinstance(value, Mapping):
        return value
    label = family.labels[0]
    return {
        labels: sample
        for labels, sample in value.items()
        if _may_see_label(actor, label, labels[0])
    }


def _may_see_label(actor: Actor, label: str, name: str) -> bool:
    match label:
        case "task":
            return actor.may_see("task", name)
        case "job_name":
            return actor.may_see("job", name)
        case "dest":
            return actor.may_see("backup", name)
        case "channel":
            return actor.may("read", "operator", "alerts")
        case "kind":
            return may_see_table(actor, name)
    return True


def _get_own_clock_offset_s(raft: RaftStatus) -> float:
    own = (member for member in raft.members if member.member_id == raft.member_id)
    return round(sum(member.clock_ahead_s or 0.0 for member in own), 3)


def _collect_sizes(status: Status, actor: Actor) -> dict[str, MetricValue]:
    sizes = status._serialize_sizes(actor).items()
    return {f"heroctl_{name}": size for name, size in sizes if isinstance(size, int)}


def _collect_recovery_point(status: Status) -> Samples:
    if (point := status._metric_point or status.recovery_point) is None:
        return {}
    return {(): float("inf") if point.seconds is None else point.seconds}


def _collect_certificate_expiry(status: Status) -> Samples:
    if status.tls is None:
        return {}
    return {
        ("authority",): status.tls.authority_expires_ms // 1000,
        ("node",): status.tls.node_expires_ms // 1000,
    }


def _render_metric_family(name: str, value: MetricValue) -> Iterator[str]:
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
            label_pairs = zip(family.labels, labels, strict=True)
            label_text = ",".join(
                f'{label}="{_escape_label_value(text)}"' for label, text in label_pairs
            )
            sample = "+Inf" if number == float("inf") else number
            yield f"{name}{{{label_text}}} {sample}" if label_text else f"{name} {sample}"
    else:
        yield f"{name} {value}"


def _escape_label_value(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def collect_process_metrics() -> Mapping[str, float]:
    """Read the current metrics of this process, which takes about 50 µs.

    The start time and the resident memory are available only on Linux.
    """
    metrics = {
        "process_cpu_seconds_total": round(sum(os.times()[:2]), 2),
        "process_open_fds": portable.count_open_files(),
        "process_max_fds": portable.get_open_file_limit(),
    }
    if (status := portable.read_proc("self/stat")) is not None:
        # The program name is in parentheses and may contain spaces; see proc(5).
        fields = status.rpartition(")")[2].split()
        age_s = portable.seconds_since_boot() - int(fields[19]) / os.sysconf("SC_CLK_TCK")
        metrics["process_start_time_seconds"] = round(time.time() - age_s, 2)
        metrics["process_resident_memory_bytes"] = int(fields[21]) * os.sysconf("SC_PAGE_SIZE")
    return metrics
