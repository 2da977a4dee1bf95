"""Restore previews: what they list, when they are current, and when they are computed again."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from heroctl_cli.backups import transfers
from heroctl_cli.console import previews
from heroctl_cli.console.attempts import Attempt
from heroctl_cli.console.cluster import ClusterApi
from heroctl_cli.console.previews import PlanSummary, RestorePreview, RestorePreviews
from heroctl_core import Client
from heroctl_core.base.clock import SystemClock
from heroctl_core.errors import RecoveryError
from heroctl_core.state.names import TASK_LOCK_PREFIX
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.samples.console_rows import seed_failed_task, take_lock

PLAN: dict[str, Any] = {
    "present_revision": 7,
    "counts": {"jobs": 3409, "secrets": 1, "ingress": 0, "metrics": 99, "ext-notes": 2},
    "refusals": [],
    "revived": [],
    "lost": [
        {"kind": "jobs", "dropped": 1, "changed": 2, "returned": 0, "names": {"dropped": ["web"]}},
        {"kind": "metrics", "dropped": 319, "changed": 0, "returned": 0, "names": {}},
        {"kind": "ext-notes", "dropped": 0, "changed": 0, "returned": 6, "names": {}},
    ],
}


@dataclass
class Console:
    """The previews of an in-memory node, which cannot plan a restore itself."""

    served: ServedNode
    client: Client
    error: RecoveryError | None = None
    dry_runs: list[object] = field(default_factory=list)
    cache: RestorePreviews = field(default_factory=RestorePreviews)

    def request_dry_run(self, _: Client, point: object) -> PlanSummary:
        self.dry_runs.append(point)
        if self.error is not None:
            raise self.error
        return PlanSummary(self.served.node.revision, "nothing", (), (), ())

    def load(self, demand: str | None, later_ms: int = 0, point: str = "a") -> RestorePreview:
        now_ms = SystemClock().time_ms() + later_ms
        preview = self.cache.load(ClusterApi(self.client), point, now_ms, demand)
        assert preview is not None
        return preview


@pytest.fixture
def console(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> Console:
    console = Console(served, served.client())
    monkeypatch.setattr(previews, "request_dry_run", console.request_dry_run)
    monkeypatch.setattr("heroctl_cli.console.attempts._PAUSE_MIN_MS", 1_000_000)
    return console


def test_summary_has_every_kind_and_does_not_count_metrics() -> None:
    plan = previews.summarize_plan(PLAN, ["careful"])
    assert plan.restored == "3\N{NARROW NO-BREAK SPACE}409 jobs, 1 secret, 2 ext-notes rows"
    assert plan.losses == (
        "1 job lost: web; 2 jobs rolled back",
        "6 ext-notes rows restored",
        "metrics rolled back",
    )
    assert plan.warnings == ("careful",)


def test_refused_plan_is_a_failure() -> None:
    with pytest.raises(RecoveryError, match="too new"):
        previews.summarize_plan({**PLAN, "refusals": [{"message": "too new"}]}, ())


def test_time_after_the_stored_changes_is_a_failure(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command would only warn, and restore the state of the last snapshot."""
    export = {"possible_loss": ["stored changes end at revision 18"]}
    monkeypatch.setattr(transfers, "download_export", lambda *_: export)
    with pytest.raises(RecoveryError, match="not stored: stored changes end at revision 18"):
        previews.request_dry_run(served.client(), 1000)


def test_writes_of_an_idle_cluster_leave_the_preview_current(console: Console) -> None:
    node = console.served.node
    node.jobs.put("web", {})
    console.load("1")
    node.metrics.append_all([("heroctl_revision", {}, [(node.replicator.clock_ms(), 1.0)])])
    node.jobs.put_status("web", {"running": 1})
    take_lock(node, "leader", "ana")
    assert console.load("1", later_ms=86_400_000).is_current
    assert console.dry_runs == ["a"]


@pytest.mark.parametrize("is_task_hidden", [False, True])
def test_run_of_a_task_outdates_the_preview(console: Console, is_task_hidden: bool) -> None:
    operator = console.client
    if is_task_hidden:
        token = console.served.token(
            {"resource": "operator", "name": "audit", "actions": ["read"]},
            {"resource": "task", "name": "shop/*", "actions": ["*"]},
        )
        console.client = console.served.client(token)
    claim = {"cron": "30 2 29 2 *", "zone": "UTC", "runner": "batch:7", "on_lost": "leave"}
    fence = take_lock(console.served.node, TASK_LOCK_PREFIX + "report", "batch:7")
    console.load("1")
    operator.request("POST", "/v1/task-claim/report", body={**claim, "fence": fence})
    assert console.load(None).later_changes == 1


def test_every_write_counts_with_more_than_one_page_of_tasks(
    console: Console, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(previews, "_TASKS_MAX", 1)
    for name in "ab":
        seed_failed_task(console.served, name, "disk full")
    assert console.load("1").is_current
    take_lock(console.served.node, "leader", "ana")
    assert not console.load(None).is_current


def test_open_page_pauses_between_dry_runs_but_the_user_does_not(console: Console) -> None:
    console.load("due")
    for number in range(3):
        console.served.node.settings.put("limit", number)
        assert console.load("due").later_changes == number + 1
    assert len(console.dry_runs) == 1
    assert console.load("due", later_ms=1_000_000).is_current
    console.served.node.settings.put("limit", 9)
    assert console.load("1").is_current


def test_more_changes_than_one_page_of_the_audit_log_are_counted(console: Console) -> None:
    console.load("1")
    for number in range(205):
        console.served.node.settings.put("limit", number)
    assert console.load(None).later_changes == 205


def test_every_write_counts_for_a_token_that_cannot_read_the_audit_log(console: Console) -> None:
    token = console.served.token({"resource": "snapshot", "name": "*", "actions": ["*"]})
    console.client = console.served.client(token)
    assert console.load("1").is_current
    take_lock(console.served.node, "leader", "ana")
    assert not console.load(None).is_current


def test_failure_is_repeated_after_the_pause_and_then_forgotten(console: Console) -> None:
    console.error = RecoveryError("no copy is intact")
    for _ in range(3):
        attempt = console.load("due").attempt
        assert attempt is not None and attempt.error == "no copy is intact"
    assert len(console.dry_runs) == 1
    assert console.load(None, later_ms=2_000_000).attempt is None
    console.error = None
    assert console.load("due", later_ms=1_000_000).is_current


def test_choices_of_two_tabs_do_not_evict_each_other(console: Console) -> None:
    for point in "abab":
        console.load("1", point=point)
    assert console.dry_runs == ["a", "b"]


def test_pause_grows_with_the_cost_and_a_restore_or_an_election_voids_an_attempt() -> None:
    status: Any = {"cluster_id": "c", "generation": 1, "epoch": 1, "term": 4}
    done = Attempt("plan", "", 0, 6000, ("c", 1, 1), 4)
    assert not done.is_pause_over(65_999) and done.is_pause_over(66_000)
    assert done.is_worth_showing(status | {"term": 5}, 6000)
    assert not done.is_worth_showing(status | {"epoch": 2}, 6000)
    failed = replace(done, value=None)
    assert failed.is_worth_showing(status, 6000)
    assert not failed.is_worth_showing(status | {"term": 5}, 6000)
