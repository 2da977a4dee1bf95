"""What the API, the command line and Prometheus hear of backups and alerts."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from test_server_api import raw

from heroctl_core.alerts.alert import Alert, Severity
from heroctl_core.alerts.notifier import Delivery
from heroctl_core.backup.continuous.lag import DestinationLag, LagSummary
from heroctl_core.catalogue.backup_records import Archive, Copy, CopyState, RestoreTest, Verdict
from heroctl_core.catalogue.backups import TEST_PREFIX
from heroctl_core.server.metrics import FAMILIES
from heroctl_core.server.status import Status, TlsStatus
from heroctl_core.state.commands import PutTask
from heroctl_core.tasks.records import TaskRecord
from tests.harness.memory_node import ServedNode

DEPLOY = Path(__file__).parents[3] / "examples" / "deploy"
OVERDUE = Alert("backup_overdue", "", Severity.CRITICAL, "no snapshot\nfor 49 hours", "look")


@pytest.fixture
def eventful(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> ServedNode:
    """A node with backups, restore tests, a task, certificates and an alert that nobody took."""
    backups, node = served.node.backups, served.node
    for number, state in enumerate((CopyState.OK, CopyState.OK, CopyState.MISSING), 1):
        copies = {"near": Copy(CopyState.OK, number * 1000 + 5), "far": Copy(state, number * 1000)}
        archive = Archive(f"a{number}", "c", 1, 1, number * 1000, 100 * number, "0", copies=copies)
        backups.change(f"archive/{archive.name}", lambda _, archive=archive: archive)
    ahead_ms = node.replicator.clock_ms() + 365 * 86_400_000  # by a clock that was wrong
    copies = {"near": Copy(CopyState.OK, ahead_ms)}
    ahead = Archive("ahead", "c", 1, 1, ahead_ms, 0, "0", copies=copies)
    backups.change("archive/ahead", lambda _: ahead)
    for test in (
        RestoreTest(ahead_ms, ahead_ms, Verdict.PASSED),
        RestoreTest(7_000, 8_000, Verdict.PASSED),
        RestoreTest(9_000, 9_500, Verdict.FAILED),
    ):
        backups.change(TEST_PREFIX + test.name, lambda _, test=test: test)
    task = TaskRecord("0 3 * * *", "UTC", settled_ms=0, noted_ms=0)
    node.submit(PutTask("mails", task.to_bytes())).result()
    status: Callable[[], Status] = node.status
    monkeypatch.setattr(
        node,
        "status",
        lambda: replace(
            status(),
            alerts=(OVERDUE,),
            channels={"chat": Delivery(3, "the response was 500")},
            tls=TlsStatus(1000, 2000),
            backup_failures={("far", "storage_denied"): 2},
            backup_seconds={"save": 0.25},
            destinations=("near", "far", "new"),
            outlook=LagSummary((DestinationLag("near", None, 1, 1),), ("near",), 2, True, True),
        ),
    )
    return served


def lines(served: ServedNode) -> list[str]:
    return raw(served, "GET", "/metrics")[2].decode().splitlines()


def test_records_become_metrics(eventful: ServedNode) -> None:
    """Number and bytes of the copies at each destination. What counts as success is the
    newest snapshot with a verified copy there, by the time at which it was made; not one that is
    dated in the future."""
    assert {
        'heroctl_backup_last_success_timestamp_seconds{dest="near"} 3.0',
        'heroctl_backup_last_success_timestamp_seconds{dest="far"} 2.0',
        'heroctl_backup_last_attempt_timestamp_seconds{dest="near"} 3.005',
        'heroctl_backup_size_bytes{dest="near"} 600',
        'heroctl_backup_size_bytes{dest="far"} 300',
        'heroctl_backup_copies{dest="far",state="missing"} 1',
        'heroctl_backup_copies{dest="far",state="ok"} 2',
        "heroctl_restore_test_last_success_timestamp_seconds 8.0",
        'heroctl_restore_test_last_verdict{verdict="failed"} 1',
        'heroctl_restore_test_last_verdict{verdict="passed"} 0',
        "heroctl_restore_test_duration_seconds 0.5",
        'heroctl_backup_failures_total{dest="far",reason="storage_denied"} 2',
        'heroctl_backup_duration_seconds{phase="save"} 0.25',
        'heroctl_alerts{name="backup_overdue",severity="critical"} 1',
        'heroctl_alert_failures_total{channel="chat"} 3',
    } <= set(lines(eventful))


def test_only_destinations_that_are_in_use_have_metrics(eventful: ServedNode) -> None:
    """One that never had a copy is there, with the year 1970; an old name of one, and the folder of
    a node that is gone, would be overdue for ever."""
    archive = eventful.node.backups.archives()[0]
    copies = dict.fromkeys(("local@memory", "local@gone", "renamed"), archive.copies["near"])
    eventful.node.backups.change_archive(archive.name, lambda _: replace(archive, copies=copies))
    found = {line for line in lines(eventful) if line.startswith("heroctl_backup_last_success")}
    assert found == {
        'heroctl_backup_last_success_timestamp_seconds{dest="local@memory"} 3.0',
        'heroctl_backup_last_success_timestamp_seconds{dest="near"} 2.0',
        'heroctl_backup_last_success_timestamp_seconds{dest="far"} 2.0',
        'heroctl_backup_last_success_timestamp_seconds{dest="new"} 0.0',
    }
    assert "renamed" not in "".join(lines(eventful))


def test_rules_and_dashboard_name_what_there_is(eventful: ServedNode) -> None:
    """Every metric in them is one of a real node; a name that changes would silence an alarm."""
    found = {line.split()[2] for line in lines(eventful) if line.startswith("# TYPE")}
    dashboard = json.loads((DEPLOY / "dashboard.json").read_text(encoding="utf-8"))
    asked = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    for text in (" ".join(asked), (DEPLOY / "alerts.yaml").read_text(encoding="utf-8")):
        named = set(re.findall(r"\b(?:heroctl|process)_\w+", text))
        assert {name.removesuffix("_bucket") for name in named} <= found
        assert "heroctl_backup_last_success_timestamp_seconds" in named
    assert FAMILIES.keys() == found


def test_the_status_has_the_alerts(eventful: ServedNode) -> None:
    """Also for who has no channel, or one that fails: that is a warning."""
    status = eventful.client().get("/v1/status").body
    assert status["alerts"] == [
        {
            "name": "backup_overdue", "subject": "", "severity": "critical",
            "text": "no snapshot for 49 hours", "action": "look",
            "what": "no snapshot for 49 hours", "cause": "", "advice": "look", "commands": [],
            "since": None, "acknowledged": None,
        }
    ]  # fmt: skip
    assert "alert channel chat failed: the response was 500" in status["warnings"]
