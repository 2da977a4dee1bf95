"""A row, fact or rule that fails is reported, and all other alerts are still evaluated."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.alerts import rules
from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.base.clock import DAY_MS
from heroctl_core.state.cluster_commands import PutBackupRecord
from heroctl_core.state.commands import PutTask
from heroctl_core.tasks.records import TaskRecord
from heroctl_core.values.alerts import ProblemsBySubject
from tests.harness.in_memory.observed_node import ObservedNode
from tests.harness.samples.alert_facts import CALM
from tests.harness.samples.old_rows import store


def test_unreadable_rows_raise_alerts_of_their_own(tmp_path: Path) -> None:
    watched = ObservedNode(tmp_path)
    task = PutTask("t", TaskRecord("0 3 * * *", "New/City", 0, 0).to_bytes(), None)
    store(watched, task, PutBackupRecord("run/1", b"\xc1", 0))
    found = watched.names_after(3 * DAY_MS)
    assert found == {"task_unreadable", "backup_record_unreadable", "backup_overdue"}


def test_a_failing_fact_keeps_its_last_value(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    watched = ObservedNode(tmp_path)
    assert watched.names_after(0) == set()
    tmp_path.rmdir()
    monkeypatch.setattr(watched.backups, "runs", lambda: 1 / 0)
    assert watched.names_after(3 * DAY_MS) == {"backup_overdue", "evaluation_failed"}
    causes = {alert.subject: alert.cause for alert in rules.evaluate_rules(watched.facts())}
    assert causes["fact backups"].startswith("ZeroDivisionError at test_rules_isolation.py:")
    assert str(tmp_path) in causes["fact disk"]
    monkeypatch.undo()
    tmp_path.mkdir()
    assert watched.names_after(0) == {"backup_overdue"}


def test_a_failing_rule_keeps_its_previous_alerts(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: AlertFacts) -> ProblemsBySubject:
        raise ValueError("stored data")

    previous = rules.evaluate_rules(replace(CALM, diverged="n2 differs"))
    broken = [replace(r, find=fail) if r.name == "state_differs" else r for r in rules.RULES]
    monkeypatch.setattr(rules, "RULES", broken)
    alerts = rules.evaluate_rules(replace(CALM, contested=True), previous)
    assert [alert.name for alert in alerts] == ["state_differs", "contested", "evaluation_failed"]
    assert alerts[-1].subject == "rule state_differs"
    assert "stored data" not in alerts[-1].text
