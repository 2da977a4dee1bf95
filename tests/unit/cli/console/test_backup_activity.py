"""The state of the latest backup run and restore test on the Backups page."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_cli.console.backup_activity import summarize_activity

AT = "2027-01-09T12:00:00Z"
STORED = {"state": "ok", "error": None}
UPLOADING = {"state": "pending", "error": None}
REFUSED = {"state": "pending", "error": "far: access denied"}


@pytest.mark.parametrize(
    ("fields", "label", "reason"),
    [
        ({}, "done", ""),
        ({"state": "requested"}, "Running", ""),
        ({"copies": {"far": UPLOADING}}, "Running", ""),
        ({"state": "running", "stalled": "no quorum"}, "stalled", "no quorum"),
        ({"state": "failed", "error": "disk full"}, "failed", "disk full"),
        ({"state": "abandoned"}, "abandoned", "the leader has changed"),
        ({"copies": {"far": REFUSED}}, "incomplete", "not stored at far: access denied"),
        ({"copies": {}}, "incomplete", "no copy of it is recorded"),
        ({"missing_data": "db", "warning": "db is missing"}, "incomplete", "db is missing"),
    ],
)
def test_run_is_done_only_with_every_copy(fields: dict[str, Any], label: str, reason: str) -> None:
    done = {"state": "done", "error": None, "stalled": None, "copies": {"far": STORED}}
    run: Any = {**done, "started_at": AT, **fields}
    activity = summarize_activity([run], None)
    assert activity.run and (activity.run.state.label, activity.run.reason) == (label, reason)
    assert bool(activity.failure) == (label == "failed")


@pytest.mark.parametrize(
    ("running", "label", "reason"),
    [(None, "failed", "secrets: 1 did not open"), ("1", "failed", "secrets: 1 did not open"),
     ("2", "Running", "")],
)  # fmt: skip
def test_running_test_replaces_the_last_verdict(running: str, label: str, reason: str) -> None:
    checks = [{"name": "secrets", "passed": False, "told": "1 did not open"}]
    test = {"name": "1", "verdict": "failed", "error": None, "checks": checks, "started_at": AT}
    tests: Any = {"items": [test], "running": running}
    shown = summarize_activity([], tests).test
    assert shown and (shown.state.label, shown.reason) == (label, reason)
