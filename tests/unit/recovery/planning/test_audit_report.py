"""Tests for the audit reports of restores and restore tests."""

from __future__ import annotations

import json
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path

import pytest

from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.planning import audit_report
from heroctl_core.recovery.planning.audit_report import (
    RENDERERS,
    Evidence,
    build_test_report,
    render_report,
)
from heroctl_core.services.backup_records.backup_records import Check, RestoreTest, Verdict
from tests.harness.backups.restores import restore
from tests.harness.backups.stopped_nodes import StoppedNode, life_after_the_snapshot

T0 = 1_780_000_000_000
DONE = Evidence(
    title="restore of <shop>",
    verdict="done",
    archive="/b/snap.tar.gz",
    sha256="ab" * 32,
    by="local:0",
    where="node node-1",
    started_ms=T0,
    ended_ms=T0 + 2000,
    counts={"jobs": 47, "acl_rules": 12},
    checks=(Check("secrets", True, "23 secrets opened"), Check("rows", False, "one is missing")),
    facts={"generation": "2 (restore id b)"},
)


class PageText(HTMLParser):
    """An HTML parser that collects text and checks that elements are closed."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.open: list[str] = []
        self.text = ""
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: object) -> None:
        if tag != "meta":
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data


@pytest.mark.parametrize("suffix", RENDERERS)
def test_every_format_contains_all_facts(suffix: str) -> None:
    page = render_report(DONE.to_json(), suffix)
    if suffix == ".html":
        words = PageText(page)
        assert words.open == []
        page = words.text
    for expected in (
        *("restore of <shop>", "/b/snap.tar.gz", "ab" * 32, "local:0", "node node-1", "47"),
        *("2026-05-28T20:26:40Z", "2026-05-28T20:26:42Z", "2 (restore id b)"),
        *("23 secrets opened", "one is missing"),
    ):
        assert expected in page
    if suffix == ".json":
        assert json.loads(page) == DONE.to_json()
    else:
        assert "FAILED, one is missing" in page


def test_restore_test_report_has_phases_and_requester() -> None:
    test = RestoreTest(
        started_ms=T0,
        ended_ms=T0 + 5000,
        verdict=Verdict.FAILED,
        archive="snap.tar.gz",
        sha256="cd" * 32,
        error="secrets: one does not open",
        by="local:0",
        node="node-2",
        destination="s3",
        target="scratch node",
        checks=(Check("secrets", False, "one does not open"),),
        seconds={"download": 1.25, "restore": 2.0},
    )
    text = render_report(build_test_report(test, "shop").to_json(), ".txt")
    for expected in (
        *("failed", "node node-2", "scratch node", "cd" * 32, "s3", "of shop"),
        *("1.2 s", "recovery time   3.2 s"),
    ):
        assert expected in text
    assert build_test_report(test, "shop").by == "local:0"
    assert build_test_report(replace(test, by=None, scheduled_ms=T0), "shop").by == "schedule"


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
