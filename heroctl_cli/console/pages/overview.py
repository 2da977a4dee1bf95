"""The overview page: health summary, action items, summary tiles and supporting detail."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from heroctl_core.base.clock import rfc3339
from heroctl_core.client.http_client import path_of

from .. import charts, copies, facts, next_steps, recovery
from ..cluster import Cluster
from ..formatting import moment, number, since
from ..health_summary import Verdict, is_new, verdict
from ..listing import Cell
from ..page import Page, Request, State
from . import audit

_BACKUP_ROWS: Final = 4
_CHANGE_ROWS: Final = 4
_AUDIT_RECORDS: Final = (
    50  # Fetch more records than are shown, because some may be rejected writes.
)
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
class Answers:
    """The API responses for the overview. One is empty or None if the user may not read it."""

    status: Mapping[str, Any]
    backups: Mapping[str, Any] | None = None
    schedule: Mapping[str, Any] = field(default_factory=dict)
    tests: Sequence[Mapping[str, Any]] = ()
    members: Sequence[Mapping[str, Any]] = ()
    records: Sequence[Mapping[str, Any]] = ()
    series: Mapping[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Node:
    """A cluster member in the table of nodes. `behind` is its replication lag in log entries."""

    name: str
    role: State
    behind: str
    clock: str
    version: str


@dataclass(frozen=True, slots=True)
class Change:
    """A write in the table of recent changes."""

    at: str
    by: str
    what: Cell


@dataclass(frozen=True, slots=True)
class Overview:
    """The model of the overview page.

    `steps` is empty once a restore test has passed. `backups` is None if the user may not see
    backups.
    """

    verdict: Verdict
    alerts: tuple[next_steps.Alert, ...]
    warnings: tuple[str, ...]
    steps: tuple[next_steps.Step, ...]
    facts: tuple[facts.Fact, ...]
    backups: copies.Matrix | None
    year: recovery.Year | None
    nodes: tuple[Node, ...]
    changes: tuple[Change, ...]
    week: tuple[charts.Line, ...]


def read(cluster: Cluster, request: Request) -> Page:
    """Load the overview page."""
    week = {"step_s": charts.STEP_S, "since": rfc3339(request.now_ms - charts.DAYS_MS)}

    def fetch_series(name: str, aggregate: str) -> Sequence[Mapping[str, Any]]:
        query = {**week, "aggregate": aggregate}
        response = cluster.allowed(path_of("metrics", name), query)
        return response["items"] if response else ()

    def fetch_items(*parts: str, **query: object) -> Sequence[Mapping[str, Any]]:
        response = cluster.allowed(path_of(*parts), query, node_local=parts[0] == "backup")
        return response["items"] if response else ()

    responses = Answers(
        cluster.status,
        cluster.allowed(path_of("backup", "status"), node_local=True),
        cluster.allowed(path_of("backup", "schedule"), node_local=True) or {},
        fetch_items("backup", "tests"),
        fetch_items("cluster", "members"),
        fetch_items("audit", limit=_AUDIT_RECORDS),
        {
            name: fetch_series(name, aggregate)
            for name, aggregate in {
                _COMMIT_P99: "max",
                _DISK_FREE: "min",
                _DISK_SIZE: "last",
                _BACKUP_LAG: "max",
                _REVISION: "last",
            }.items()
        },
    )
    model = overview(responses, request.now_ms)
    return Page(model.verdict.state.word, "overview.html", model)


def act(cluster: Cluster, request: Request) -> None:
    """Acknowledge the alert named in the form on behalf of the user."""
    body = {"name": request.form.get("alert"), "subject": request.form.get("subject", "")}
    cluster.write("POST", path_of("alerts", "acknowledge"), body)


def overview(responses: Answers, now_ms: int) -> Overview:
    """Build the model of the overview page from the API responses."""
    status, backups, tests = responses.status, responses.backups, responses.tests
    steps = next_steps.steps(status, backups) if backups is not None and is_new(status) else ()
    recovery_s = recovery.last_recovery_s(tests)
    return Overview(
        verdict(status, now_ms, steps_left=next_steps.left(steps), recovery_s=recovery_s),
        next_steps.alerts(status, now_ms),
        tuple(status.get("warnings", ())),
        steps,
        _build_tiles(responses, now_ms),
        copies.matrix(backups, 1, _BACKUP_ROWS) if backups and backups["snapshots"] else None,
        recovery.year_of(tests, now_ms) if tests else None,
        _build_member_rows(responses, now_ms),
        tuple(_list_recent_changes(responses.records, now_ms))[:_CHANGE_ROWS],
        _build_weekly_charts(responses, now_ms),
    )


def _build_tiles(responses: Answers, now_ms: int) -> tuple[facts.Fact, ...]:
    nodes, backups = facts.nodes(responses.status), responses.backups
    if backups is None:
        return (nodes,)
    next_test = responses.schedule.get("next_test_at")
    return (
        nodes,
        facts.newest_backup(responses.status, backups, now_ms),
        facts.copies(backups),
        facts.restore_test(responses.status, backups, responses.tests, next_test, now_ms),
    )


def _build_member_rows(responses: Answers, now_ms: int) -> tuple[Node, ...]:
    """Build the table of nodes from the leader's view and the queried node's clock offsets."""
    local_view = responses.status["members"]
    clocks = {member["name"]: member["clock_ahead_s"] for member in local_view}
    return tuple(
        _build_member_row(member, clocks.get(member["name"]), now_ms)
        for member in responses.members or local_view
    )


def _build_member_row(member: Mapping[str, Any], ahead_s: float | None, now_ms: int) -> Node:
    role = State("ok", "leader" if member["is_leader"] else member["role"])
    if not member["is_connected"]:
        last_contact_s = member["heard_s"]
        at = (
            None
            if last_contact_s is None
            else since(rfc3339(now_ms - int(last_contact_s * 1000)), now_ms)
        )
        role = State("warn", f"unreachable since {at}" if at else "unreachable")
    lag = member["lag"]
    return Node(
        member["name"],
        role,
        "–" if lag is None else number(lag),
        "–" if ahead_s is None else f"{abs(ahead_s) * 1000:.0f} ms",
        member["version"] or "–",
    )


def _list_recent_changes(records: Sequence[Mapping[str, Any]], now_ms: int) -> list[Change]:
    """Return the applied writes, newest first, from audit records that are oldest first."""
    return [
        Change(
            moment(record["time"], now_ms).removeprefix("Today "),
            record["actor"],
            audit.what(record),
        )
        for record in reversed(records)
        if record["result"] == "applied" and record["actor"] != "leader"
    ]


def _build_weekly_charts(responses: Answers, now_ms: int) -> tuple[charts.Line, ...]:
    """Build the charts of the last seven days."""
    series = responses.series
    offsite = [
        name
        for name, destination in (responses.backups or {}).get("destinations", {}).items()
        if destination["offsite"]
    ]
    offsite_lag = [
        entry for entry in series.get(_BACKUP_LAG, ()) if entry["labels"].get("dest") in offsite
    ]
    size = max(charts.by_time(series.get(_DISK_SIZE, ()), min).values(), default=0.0)
    return charts.drawn(
        [
            charts.line(
                "Changes not yet offsite", charts.by_time(offsite_lag, min), now_ms, charts.seconds
            ),
            charts.line(
                "Writes per minute",
                charts.rates(charts.by_time(series.get(_REVISION, ()), max)),
                now_ms,
                charts.whole,
            ),
            charts.line(
                "Write latency (p99)",
                charts.by_time(series.get(_COMMIT_P99, ()), max),
                now_ms,
                charts.milliseconds,
            ),
            charts.line(
                "Free disk on the fullest node",
                charts.by_time(series.get(_DISK_FREE, ()), min),
                now_ms,
                charts.room,
                secondary_label=f"of {charts.room(size)}" if size else "",
                top=size,
            ),
        ]
    )
