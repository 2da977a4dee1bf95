"""The page of backups of a served node: what can be restored, and what to type for it."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_cli.console.restoring import RestorePreviewCache, build_restore_preview
from heroctl_core.catalogue.backup_records import CopyState, RunState
from heroctl_core.errors import RecoveryError
from tests.harness.backup_history import seed_backups, seed_restore_tests
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.memory_node import ServedNode

NOW_MS = 1_790_000_000_000
PLAN: dict[str, Any] = {
    "counts": {"jobs": 3409, "secrets": 1, "ingress": 0, "metrics": 99},
    "refusals": [],
    "lost": [
        {"kind": "jobs", "dropped": 1, "changed": 2, "returned": 0, "names": {"dropped": ["web"]}},
        {"kind": "metrics", "dropped": 319, "changed": 0, "returned": 0, "names": {}},
    ],
}


def test_a_restore_is_a_command_to_copy(served: ServedNode, browser: ConsoleBrowser) -> None:
    """For the newest backup, or the one that was chosen; with how long it takes."""
    names = seed_backups(served.node)
    seed_restore_tests(served.node)
    newest, yesterday, *_ = served.node.stored.overview().to_json()["snapshots"]
    shown = browser.get("/backups")
    assert "Every backup has a confirmed copy." in shown.text and "1–14 of 16" in shown.text
    assert f"heroctl snapshot restore --online --dry-run --at {newest['created_at']}" in shown.text
    assert "Duration about 35 seconds" in shown.text
    chosen = browser.get(f"/backups?of={names[1]}&from=1").text
    assert "Restore the backup of yesterday" in chosen
    assert f"heroctl snapshot restore --online --at {yesterday['created_at']}" in chosen
    assert "15–16 of 16" in browser.get("/backups?from=15").text
    assert "1–14 of 16" in browser.get("/backups?from=17").text
    assert 'href="?from=2"' in browser.get("/backups?from=16").html


def test_what_nobody_read_back_cannot_be_chosen(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    """It may be worth nothing; the newest good one is taken instead."""
    names, unread = seed_backups(served.node, days=3), CopyState.UNVERIFIED

    def forget(kept: Any) -> Any:
        copies = {name: type(copy)(unread, copy.tried_ms) for name, copy in kept.copies.items()}
        return type(kept)(**{**{f: getattr(kept, f) for f in kept.__slots__}, "copies": copies})

    served.node.backups.change_archive(names[0], forget)
    shown = browser.get(f"/backups?of={names[0]}")
    assert "2 of 3 backups have a confirmed copy" in shown.text and "not verified" in shown.text
    assert "Restore the backup of yesterday" in shown.text
    assert shown.html.count(" disabled>") == 1


def test_a_backup_and_a_test_begin_at_a_click(served: ServedNode, browser: ConsoleBrowser) -> None:
    """And nothing else does."""
    token = browser.get("/backups").token
    assert browser.post("/backups", {"token": token, "do": "runs"}).status == 303
    [run] = served.node.backups.runs()
    assert (run.state, run.by_hand) == (RunState.REQUESTED, True)
    assert browser.post("/backups", {"token": token, "do": "retention/far"}).status == 400


def test_the_plan_in_words() -> None:
    """What comes back, and what is lost by name; metrics come every minute and are no loss."""
    plan = build_restore_preview(PLAN, NOW_MS)
    assert plan.restored == "3\N{NARROW NO-BREAK SPACE}409 jobs, 1 secret"
    assert plan.losses == ("1 job lost: web; 2 jobs rolled back",)


class Cluster:
    """Answers with a plan, or an error, and counts."""

    def __init__(self, error: RecoveryError | None = None) -> None:
        self.asked, self._error = 0, error

    def preview_restore(self, _: str) -> Any:
        self.asked += 1
        if self._error is not None:
            raise self._error
        return PLAN


@pytest.mark.parametrize("error", [None, RecoveryError("the archive is of another cluster")])
def test_a_plan_is_worked_out_once_in_a_while(error: RecoveryError | None) -> None:
    """The page asks again every few seconds, and the node reads the whole archive."""
    plans, cluster = RestorePreviewCache(), Cluster(error)
    for later_ms in (0, 5_000, 599_999):
        plans.request_preview(cluster, "a", NOW_MS + later_ms)  # type: ignore[arg-type]
    assert cluster.asked == 1
    plan = plans.get("a", NOW_MS)
    assert plan is not None and plan.refused == ("" if error is None else error.message)
    assert plans.get("a", NOW_MS + 600_000) is None and plans.get("b", NOW_MS) is None
