"""The overview page: health summary, action items, summary tiles and supporting detail."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from heroctl_core import Client
from heroctl_core.base.clock import rfc3339
from heroctl_core.base.formatting import format_latency
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import Conflict
from heroctl_core.responses.backups import BackupStatusJson, RestoreTestJson, ScheduleJson
from heroctl_core.responses.cluster import AuditRecordJson, MemberJson, StatusJson
from heroctl_core.responses.common import ListJson
from heroctl_core.responses.resources import SeriesJson

from ...cluster.health import Health, assess_health
from ...cluster.joining import describe_recent_joins
from ...cluster.lock_pause import describe_lock_pause
from ...cluster.sizes import describe_needed_memory, describe_state_size
from ...commands.audit import format_actor
from .. import charts, copies, facts, next_steps, recovery, setup_steps
from ..cluster import ClusterApi, T, call_if_permitted
from ..formatting import format_number, format_since_time, format_time
from ..health_summary import HealthSummary, summarize_health
from ..listing import Cell
from ..page import ConsolePage, PageRequest, StatusBadge
from . import audit

_BACKUP_ROWS: Final = 4
_CHANGE_ROWS: Final = 4
# Rejected writes are not shown, and neither are the two records of each read of a job's output.
_AUDIT_RECORDS: Final = 200
_COMMIT_P99, _DISK_FREE, _DISK_SIZE, _BACKUP_LAG, _REVISION = (
    f"heroctl_{name}"
    for name in (
        "raft_commit_p99_seconds",
        "disk_free_bytes",
        "disk_size_bytes",
        "backup_exposure_seconds",
        "revision",
    )
)


@dataclass(frozen=True, slots=True)
class OverviewResponses:
    """The API responses for the overview. One is empty or None if the user may not read it."""

    status: StatusJson
    backups: BackupStatusJson | None = None
    schedule: ScheduleJson | None = None
    tests: Sequence[RestoreTestJson] = ()
    members: Sequence[MemberJson] = ()
    records: Sequence[AuditRecordJson] = ()
    series: Mapping[str, Sequence[SeriesJson]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class MemberRow:
    """A cluster member in the table of nodes. `behind` is its replication lag in log entries."""

    name: str
    role: StatusBadge
    behind: str
    sync: str
    round_trip: str
    clock: str
    version: str


@dataclass(frozen=True, slots=True)
class RecentChange:
    """A write in the table of recent changes."""

    at: str
    by: str
    what: Cell


@dataclass(frozen=True, slots=True)
class OverviewPage:
    """The model of the overview page.

    Without `is_setup_open`, the `steps` are only recommendations. `backups` is None if the user may
    not see backups.
    """

    verdict: HealthSummary
    alert_count: int
    alert_groups: tuple[next_steps.AlertGroup, ...]
    warnings: tuple[str, ...]
    joins: str
    lock_pause: str | None
    steps: tuple[setup_steps.SetupStep, ...]
    is_setup_open: bool
    facts: tuple[facts.SummaryTile, ...]
    backups: copies.BackupTable | None
    year: recovery.RecoveryChart | None
    nodes: tuple[MemberRow, ...]
    changes: tuple[RecentChange, ...]
    week: tuple[charts.LineChart, ...]
    has_jobs: bool
    state_size: str
    needed_memory: str


def load_overview_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the overview page."""
    week = {"step_s": charts.STEP_S, "since": rfc3339(request.now_ms - charts.WINDOW_MS)}

    def fetch_metric_series(name: str, aggregate: str) -> Sequence[SeriesJson]:
        return _fetch_items(lambda: cluster.get_metrics(name, {**week, "aggregate": aggregate}))

    responses = OverviewResponses(
        cluster.status,
        call_if_permitted(cluster.get_backup_status),
        call_if_permitted(cluster.get_backup_schedule),
        _fetch_items(cluster.list_backup_tests),
        _fetch_items(cluster.list_cluster_members),
        _fetch_items(lambda: cluster.list_audit({"limit": _AUDIT_RECORDS})),
        {
            name: fetch_metric_series(name, aggregate)
            for name, aggregate in {
                _COMMIT_P99: "max",
                _DISK_FREE: "min",
                _DISK_SIZE: "last",
                _BACKUP_LAG: "max",
                _REVISION: "last",
            }.items()
        },
    )
    model = build_overview_page(responses, request.now_ms)
    return ConsolePage(model.verdict.state.label, "overview.html", model)


def _fetch_items(fetch: Callable[[], ListJson[T]]) -> Sequence[T]:
    response = call_if_permitted(fetch)
    return response["items"] if response else ()


def acknowledge_alert(client: Client, request: PageRequest) -> str:
    """Acknowledge the alert named in the form on behalf of the user, unless it has recurred."""
    api = TypedApi(client)
    form = request.form
    name = form.get("alert")
    subject = form.get("subject", "")
    seen = form.get("seen")
    for alert in api.get_status()["alerts"] if seen else ():
        if (alert["name"], alert["subject"]) == (name, subject) and alert["since"] != seen:
            raise Conflict("nothing was acknowledged, because the alert ended and has begun again")
    api.acknowledge_alerts(name, subject)
    return "Acknowledged."


def build_overview_page(responses: OverviewResponses, now_ms: int) -> OverviewPage:
    """Build the model of the overview page from the API responses."""
    status = responses.status
    backups = responses.backups
    tests = responses.tests
    health = assess_health(status)
    steps: tuple[setup_steps.SetupStep, ...] = ()
    # The steps are writes, and the records of a node without a quorum may be outdated.
    if backups is not None and health.no_quorum_since is None:
        steps = setup_steps.build_setup_steps(status, health, backups)
    recovery_s = recovery.find_last_recovery_time_s(tests)
    steps_left = setup_steps.describe_remaining_steps(steps)
    backup_table = None
    if backups and backups["snapshots"]:
        backup_table = copies.build_backup_table(backups, 1, _BACKUP_ROWS)
    alerts = next_steps.build_alert_items(health.alerts, now_ms)
    return OverviewPage(
        verdict=summarize_health(health, now_ms, steps_left=steps_left, recovery_s=recovery_s),
        alert_count=len(alerts),
        alert_groups=next_steps.group_alerts(alerts),
        warnings=health.warnings,
        joins=describe_recent_joins(status["alerts"], now_ms / 1000),
        lock_pause=describe_lock_pause(status),
        steps=steps,
        is_setup_open=bool(steps_left),
        facts=_build_overview_summary_tiles(responses, health, now_ms),
        backups=backup_table,
        year=recovery.build_recovery_chart(tests, now_ms) if tests else None,
        nodes=_build_member_rows(responses, now_ms),
        changes=tuple(_list_recent_changes(responses.records, now_ms))[:_CHANGE_ROWS],
        week=_build_weekly_charts(responses, now_ms),
        has_jobs=bool(status["rows"].get("jobs")),
        state_size=describe_state_size(status),
        needed_memory=describe_needed_memory(status),
    )


def _build_overview_summary_tiles(
    responses: OverviewResponses, health: Health, now_ms: int
) -> tuple[facts.SummaryTile, ...]:
    nodes = facts.summarize_nodes(health)
    backups = responses.backups
    if backups is None:
        return (nodes,)
    next_test = responses.schedule["next_test_at"] if responses.schedule else None
    return (
        nodes,
        facts.summarize_newest_backup(responses.status, health, backups, now_ms),
        facts.summarize_copies(health, backups),
        facts.summarize_restore_test(responses.status, backups, responses.tests, next_test, now_ms),
    )


def _build_member_rows(responses: OverviewResponses, now_ms: int) -> tuple[MemberRow, ...]:
    """Build one table row per cluster member.

    Roles and lag come from the leader if available. Measured times come from the node that the
    console is connected to.
    """
    status = responses.status
    return tuple(
        _build_member_row(member, status, now_ms)
        for member in responses.members or status["members"]
    )


def _build_member_row(member: MemberJson, status: StatusJson, now_ms: int) -> MemberRow:
    measured = next((m for m in status["members"] if m["name"] == member["name"]), member)
    ahead_s = measured["clock_ahead_s"]
    role = StatusBadge("ok", "leader" if member["is_leader"] else member["role"])
    if not member["is_connected"]:
        last_contact_s = member["heard_s"]
        at = (
            None
            if last_contact_s is None
            else format_since_time(rfc3339(now_ms - int(last_contact_s * 1000)), now_ms)
        )
        role = StatusBadge("warn", f"unreachable since {at}" if at else "unreachable")
    lag = member["lag"]
    return MemberRow(
        member["name"],
        role,
        "–" if lag is None else format_number(lag),
        format_latency(measured["sync_s"]),
        "–" if member["name"] == status["node"] else format_latency(measured["rtt_s"]),
        "–" if ahead_s is None else f"{abs(ahead_s) * 1000:.0f} ms",
        member["version"] or "–",
    )


def _list_recent_changes(records: Sequence[AuditRecordJson], now_ms: int) -> list[RecentChange]:
    """Return the applied writes, newest first, from audit records that are oldest first."""
    return [
        RecentChange(
            format_time(record["time"], now_ms, omit_today=True),
            format_actor(record),
            audit.build_action_cell(record),
        )
        for record in reversed(records)
        if record["result"] == "applied"
        and record["actor"] != "leader"
        and not audit.is_output_request(record)
    ]


def _build_weekly_charts(responses: OverviewResponses, now_ms: int) -> tuple[charts.LineChart, ...]:
    """Build the charts of the last seven days."""
    series = responses.series
    destinations = responses.backups["destinations"] if responses.backups else {}
    offsite = [name for name, destination in destinations.items() if destination["offsite"]]
    offsite_lag = [
        entry for entry in series.get(_BACKUP_LAG, ()) if entry["labels"].get("dest") in offsite
    ]
    size = max(charts.merge_series_by_time(series.get(_DISK_SIZE, ()), min).values(), default=0.0)
    return charts.drop_empty_charts(
        [
            charts.build_line_chart(
                "Changes not yet offsite",
                charts.merge_series_by_time(offsite_lag, min),
                now_ms,
                charts.format_seconds,
            ),
            charts.build_line_chart(
                "Writes per minute",
                charts.compute_rates_per_minute(
                    charts.merge_series_by_time(series.get(_REVISION, ()), max)
                ),
                now_ms,
                charts.format_count,
            ),
            charts.build_line_chart(
                "Write latency (p99)",
                charts.merge_series_by_time(series.get(_COMMIT_P99, ()), max),
                now_ms,
                format_latency,
            ),
            charts.build_line_chart(
                "Free disk on the fullest node",
                charts.merge_series_by_time(series.get(_DISK_FREE, ()), min),
                now_ms,
                charts.format_size,
                secondary_label=f"of {charts.format_size(size)}" if size else "",
                top=size,
            ),
        ]
    )
