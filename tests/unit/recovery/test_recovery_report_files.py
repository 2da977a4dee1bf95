"""Tests for the restore reports that a node stores."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.planning import audit_report
from heroctl_core.recovery.planning.audit_report import RENDERERS, render_report
from tests.harness.backups.restores import restore
from tests.harness.backups.stopped_nodes import StoppedNode, life_after_the_snapshot


def test_restore_stores_a_private_report_in_every_format(node: StoppedNode, archive: Path) -> None:
    life_after_the_snapshot(node)
    report = restore(archive, node.local())
    path = report.kept
    assert path is not None
    assert path.parent == node.path / "reports"
    assert path.name == f"2026-05-28T212640Z-{report.plan.restore_id}.json"
    result = json.loads(path.read_text())
    assert result == report.evidence().to_json()
    assert result["facts"]["jobs lost, changed, returned"] == "1 (new), 1 (web), 1 (db)"
    for suffix in RENDERERS:
        file = path.with_suffix(suffix)
        assert file.read_text() == render_report(result, suffix)
        assert file.stat().st_mode & 0o777 == 0o600


def test_finishing_a_restore_keeps_the_first_report(node: StoppedNode, archive: Path) -> None:
    life_after_the_snapshot(node)
    forced = RestoreOptions(force_bootstrap=True)
    first = restore(archive, node.local(), forced)
    assert first.kept is not None
    before = first.kept.read_bytes()
    again = restore(archive, node.local(), forced)
    assert (again.finished, again.kept) == (True, first.kept)
    assert first.kept.read_bytes() == before


def test_oldest_reports_are_deleted(
    node: StoppedNode, archive: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_report, "MAX_STORED_REPORTS", 2)
    folder = node.path / "reports"
    folder.mkdir()
    for name in ("2025-01-01T000000Z-a", "2025-01-02T000000Z-b", "note"):
        for suffix in (".html", ".json", ".txt"):
            (folder / f"{name}{suffix}").touch()
    (folder / "note.json").unlink()
    report = restore(archive, node.local())
    assert report.kept is not None
    assert {path.stem for path in folder.iterdir()} == {
        "2025-01-02T000000Z-b", "note", report.kept.stem,
    }  # fmt: skip


def test_failure_to_store_the_report_does_not_fail_the_restore(
    node: StoppedNode, archive: Path
) -> None:
    (node.path / "reports").write_text("in the way")
    report = restore(archive, node.local()).to_json()
    assert report["report"] is None
    assert "reports" in report["no_report"]
    assert node.view().get("jobs", "db") is not None
