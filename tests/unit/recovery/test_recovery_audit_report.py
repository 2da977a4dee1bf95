"""Tests for the audit reports of restores and restore tests."""

from __future__ import annotations

import json
from dataclasses import replace
from html.parser import HTMLParser

import pytest

from heroctl_core.catalogue.records.backup_records import Check, RestoreTest, Verdict
from heroctl_core.recovery.planning.audit_report import (
    RENDERERS,
    Evidence,
    build_test_report,
    render_report,
)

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
