"""The reports that a node keeps of its restores by itself."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from restores import restore
from stopped_nodes import StoppedNode, life_after_the_snapshot

from heroctl_core.recovery import audit_report
from heroctl_core.recovery.audit_report import RENDERERS, render_report
from heroctl_core.recovery.facts import RestoreOptions


def test_every_restore_leaves_a_report(node: StoppedNode, archive: Path) -> None:
    """In the data folder, for its owner only, in each form; it names what was lost."""
    life_after_the_snapshot(node)
    report = restore(archive, node.local())
    path = report.kept
    assert path is not None
    assert path.parent == node.path / "reports"
    assert path.name == f"2026-05-28T212640Z-{report.plan.restore_id}.json"
    told = json.loads(path.read_text())
    assert told == report.evidence().to_json()
    assert told["facts"]["jobs lost, changed, returned"] == "1 (new), 1 (web), 1 (db)"
    for suffix in RENDERERS:
        file = path.with_suffix(suffix)
        assert file.read_text() == render_report(told, suffix)
        assert file.stat().st_mode & 0o777 == 0o600


def test_a_restore_that_is_only_finished_keeps_the_first_report(
    node: StoppedNode, archive: Path
) -> None:
    """The second run does not know any more what was lost."""
    life_after_the_snapshot(node)
    forced = RestoreOptions(force_bootstrap=True)
    first = restore(archive, node.local(), forced)
    assert first.kept is not None
    before = first.kept.read_bytes()
    again = restore(archive, node.local(), forced)
    assert (again.finished, again.kept) == (True, first.kept)
    assert first.kept.read_bytes() == before


def test_the_oldest_reports_go(
    node: StoppedNode, archive: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With all their forms; other files stay."""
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


def test_a_report_that_cannot_be_kept_undoes_nothing(node: StoppedNode, archive: Path) -> None:
    """The restore is done, and says why."""
    (node.path / "reports").write_text("in the way")
    report = restore(archive, node.local()).to_json()
    assert report["report"] is None
    assert "reports" in report["no_report"]
    assert node.view().get("jobs", "db") is not None
