"""The first page: are we safe? The verdict, what to do, four facts, and what they rest on."""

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

_BACKUPS: Final = 4
_CHANGES: Final = 4
_RECORDS: Final = 50  # of which some may have been refused
_P99, _DISK, _ALL_DISK, _LACKS, _REVISION = (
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
    """What the cluster says, as the command line gets it. Empty or None: this user may not know."""

    status: Mapping[str, Any]
    backups: Mapping[str, Any] | None = None
    schedule: Mapping[str, Any] = field(default_factory=dict)
    tests: Sequence[Mapping[str, Any]] = ()
    members: Sequence[Mapping[str, Any]] = ()
    records: Sequence[Mapping[str, Any]] = ()
    series: Mapping[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Node:
    """A member of the cluster. `behind`: log entries that it lacks, None where nobody knows."""

    name: str
    role: State
    behind: str
    clock: str
    version: str


@dataclass(frozen=True, slots=True)
class Change:
    """Something that somebody wrote."""

    at: str
    by: str
    what: Cell


@dataclass(frozen=True, slots=True)
class Overview:
    """The page. `steps` are there until a backup was restored once; `backups` is None for who may
    not see them."""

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
    """The page as it is now."""
    week = {"step_s": charts.STEP_S, "since": rfc3339(request.now_ms - charts.DAYS_MS)}

    def series(name: str, aggregate: str) -> Sequence[Mapping[str, Any]]:
        query = {**week, "aggregate": aggregate}
        found = cluster.allowed(path_of("metrics", name), query)
        return found["items"] if found else ()

    def items(*parts: str, **query: object) -> Sequence[Mapping[str, Any]]:
        found = cluster.allowed(path_of(*parts), query, of_node=parts[0] == "backup")
        return found["items"] if found else ()

    answers = Answers(
        cluster.status,
        cluster.allowed(path_of("backup", "status"), of_node=True),
        cluster.allowed(path_of("backup", "schedule"), of_node=True) or {},
        items("backup", "tests"),
        items("cluster", "members"),
        items("audit", limit=_RECORDS),
        {
            name: series(name, aggregate)
            for name, aggregate in {
                _P99: "max",
                _DISK: "min",
                _ALL_DISK: "last",
                _LACKS: "max",
                _REVISION: "last",
            }.items()
        },
    )
    model = overview(answers, request.now_ms)
    return Page(model.verdict.state.word, "overview.html", model)


def act(cluster: Cluster, request: Request) -> None:
    """Notes that this user is on an alert."""
    body = {"name": request.form.get("alert"), "subject": request.form.get("subject", "")}
    cluster.write("POST", path_of("alerts", "acknowledge"), body)


def overview(answers: Answers, now_ms: int) -> Overview:
    """The page that these answers make."""
    status, backups, tests = answers.status, answers.backups, answers.tests
    steps = next_steps.steps(status, backups) if backups is not None and is_new(status) else ()
    recovery_s = recovery.last_recovery_s(tests)
    return Overview(
        verdict(status, now_ms, steps_left=next_steps.left(steps), recovery_s=recovery_s),
        next_steps.alerts(status, now_ms),
        tuple(status.get("warnings", ())),
        steps,
        _facts(answers, now_ms),
        copies.matrix(backups, 1, _BACKUPS) if backups and backups["snapshots"] else None,
        recovery.year_of(tests, now_ms) if tests else None,
        _nodes(answers, now_ms),
        tuple(_changes(answers.records, now_ms))[:_CHANGES],
        _week(answers, now_ms),
    )


def _facts(answers: Answers, now_ms: int) -> tuple[facts.Fact, ...]:
    nodes, backups = facts.nodes(answers.status), answers.backups
    if backups is None:
        return (nodes,)
    next_test = answers.schedule.get("next_test_at")
    return (
        nodes,
        facts.newest_backup(answers.status, backups, now_ms),
        facts.copies(backups),
        facts.restore_test(answers.status, backups, answers.tests, next_test, now_ms),
    )


def _nodes(answers: Answers, now_ms: int) -> tuple[Node, ...]:
    """As the leader sees them; clocks are known to the node that was asked."""
    own = answers.status["members"]
    clocks = {member["name"]: member["clock_ahead_s"] for member in own}
    return tuple(
        _node(member, clocks.get(member["name"]), now_ms) for member in answers.members or own
    )


def _node(member: Mapping[str, Any], ahead_s: float | None, now_ms: int) -> Node:
    role = State("ok", "leader" if member["is_leader"] else member["role"])
    if not member["is_connected"]:
        heard_s = member["heard_s"]
        at = None if heard_s is None else since(rfc3339(now_ms - int(heard_s * 1000)), now_ms)
        role = State("warn", f"away since {at}" if at else "away")
    lag = member["lag"]
    return Node(
        member["name"],
        role,
        "–" if lag is None else number(lag),
        "–" if ahead_s is None else f"{abs(ahead_s) * 1000:.0f} ms",
        member["version"] or "–",
    )


def _changes(records: Sequence[Mapping[str, Any]], now_ms: int) -> list[Change]:
    """What was written, the newest first, of records with the newest last."""
    return [
        Change(
            moment(record["time"], now_ms).removeprefix("Today "),
            record["actor"],
            audit.what(record),
        )
        for record in reversed(records)
        if record["result"] == "applied" and record["actor"] != "leader"
    ]


def _week(answers: Answers, now_ms: int) -> tuple[charts.Line, ...]:
    """The pictures of seven days."""
    series = answers.series
    offsite = [
        name
        for name, place in (answers.backups or {}).get("destinations", {}).items()
        if place["offsite"]
    ]
    lacks = [each for each in series.get(_LACKS, ()) if each["labels"].get("dest") in offsite]
    size = max(charts.by_time(series.get(_ALL_DISK, ()), min).values(), default=0.0)
    return charts.drawn(
        [
            charts.line(
                "Changes not yet offsite", charts.by_time(lacks, min), now_ms, charts.seconds
            ),
            charts.line(
                "Writes a minute",
                charts.rates(charts.by_time(series.get(_REVISION, ()), max)),
                now_ms,
                charts.whole,
            ),
            charts.line(
                "Slowest 1 % of writes",
                charts.by_time(series.get(_P99, ()), max),
                now_ms,
                charts.milliseconds,
            ),
            charts.line(
                "Free disk of the fullest node",
                charts.by_time(series.get(_DISK, ()), min),
                now_ms,
                charts.room,
                beside=f"of {charts.room(size)}" if size else "",
                top=size,
            ),
        ]
    )
