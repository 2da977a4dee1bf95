"""Tests for repairing a state whose time is a year ahead by saving and restoring it."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.base.codec import pack, unpack
from heroctl_core.recovery.planning.content import clamp_timestamps
from heroctl_core.state.commands import AppendMetrics, PutJobStatus, PutNode, PutNodeState
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.permissions import TOKEN_PREFIX
from tests.harness.backups.restores import LATER, restore
from tests.harness.backups.stopped_nodes import T0, StoppedNode, job, rows, token

YEAR_MS = 365 * 24 * 3_600_000


@pytest.fixture
def ahead(node: StoppedNode) -> StoppedNode:
    """Return a node with writes from before and while the clock was wrong."""
    node.ahead_ms = YEAR_MS
    node.write(job("web", 7), job("new", 1), PutJobStatus("web", pack({"up": 1})))
    node.write(PutNode("n1", "10.0.0.1", {}, {}), PutNodeState("n1", "ready"))
    node.write(token("ci", expires_ms=T0 + 2 * YEAR_MS))
    node.write(AppendMetrics([["cpu", {}, [[T0 + YEAR_MS, 1.0]]]]))
    return node


def test_no_row_is_dated_after_the_restore(ahead: StoppedNode, tmp_path: Path) -> None:
    """Token expiry times are unchanged."""
    before = ahead.view()
    report = restore(ahead.save(tmp_path / "now.tar.gz"), ahead.local())
    after = ahead.view()
    assert "is reset to" in report.plan.warnings[-1]
    assert before.time_ms > T0 + YEAR_MS and after.time_ms == LATER.time_ms()
    assert find_violations(after) == []
    for (kind, key), row in rows(after).items():
        old = unpack(before.get(kind, key) or b"")
        new = unpack(row)
        changed = {name for name in old if old[name] != new[name]}
        assert changed <= {"created_ms", "modified_ms", "state_ms", "status_ms"}
        assert all(new[name] == LATER.time_ms() for name in changed)
    assert unpack(after.get("acl", f"{TOKEN_PREFIX}ci") or b"")["expires_ms"] == T0 + 2 * YEAR_MS
    assert after.count("jobs") == before.count("jobs")


def test_future_samples_are_dropped(ahead: StoppedNode, tmp_path: Path) -> None:
    archive = ahead.save(tmp_path / "now.tar.gz")
    assert ahead.view().count("metrics") == 1
    restore(archive, ahead.local())
    assert ahead.view().count("metrics") == 0


def test_former_versions_are_backdated_too(ahead: StoppedNode, tmp_path: Path) -> None:
    ahead.write(job("new", 2))
    restore(ahead.save(tmp_path / "now.tar.gz"), ahead.local())
    fields = unpack(ahead.view().get("jobs", "new") or b"")
    assert [unpack(old)["modified_ms"] for old in fields["history"]] == [LATER.time_ms()]


def test_rows_with_correct_dates_are_not_copied(ahead: StoppedNode) -> None:
    view = ahead.view()
    clamped = {(kind, key): row for kind, key, row in clamp_timestamps(view, LATER.time_ms())}
    assert clamped["jobs", "db"] is view.get("jobs", "db")
