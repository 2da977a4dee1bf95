"""The Backups page: restorable backups, restore commands and restore previews."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_cli.console.restoring import RestorePreviewCache, build_restore_preview
from heroctl_core.catalogue.records.backup_records import CopyState, RunState
from heroctl_core.errors import RecoveryError
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.samples.backup_history import seed_backups, seed_restore_tests

NOW_MS = 1_790_000_000_000
PLAN: dict[str, Any] = {
    "counts": {"jobs": 3409, "secrets": 1, "ingress": 0, "metrics": 99},
    "refusals": [],
    "revived": [],
    "lost": [
        {"kind": "jobs", "dropped": 1, "changed": 2, "returned": 0, "names": {"dropped": ["web"]}},
        {"kind": "metrics", "dropped": 319, "changed": 0, "returned": 0, "names": {}},
    ],
}


def test_page_offers_restore_commands_for_the_selected_backup(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    names = seed_backups(served.node)
    seed_restore_tests(served.node)
    newest, yesterday, *_ = served.node.stored.overview().to_json()["snapshots"]
    page = browser.get("/backups")
    assert "Every backup has a verified copy." in page.text and "1–14 of 16" in page.text
    assert f"heroctl snapshot restore --online --dry-run near/{newest['name']}" in page.text
    assert "Duration about 35 seconds" in page.text
    chosen = browser.get(f"/backups?of={names[1]}&from=1").text
    assert "Restore the backup of yesterday" in chosen
    assert f"heroctl snapshot restore --online near/{yesterday['name']}" in chosen
    assert "15–16 of 16" in browser.get("/backups?from=15").text
    assert "1–14 of 16" in browser.get("/backups?from=17").text
    assert 'href="?from=2"' in browser.get("/backups?from=16").html


def test_unverified_backup_cannot_be_selected(served: ServedNode, browser: ConsoleBrowser) -> None:
    """The commands of another backup must not appear in place of its own."""
    names = seed_backups(served.node, days=3)
    unread = CopyState.UNVERIFIED

    def mark_unverified(archive: Any) -> Any:
        copies = {name: type(copy)(unread, copy.tried_ms) for name, copy in archive.copies.items()}
        return type(archive)(
            **{**{f: getattr(archive, f) for f in archive.__slots__}, "copies": copies}
        )

    served.node.backups.change_archive(names[0], mark_unverified)
    page = browser.get(f"/backups?of={names[0]}")
    assert "2 of 3 backups are verified" in page.text and "not verified" in page.text
    assert "has no verified copy" in page.text and "snapshot restore" not in page.text
    assert "Restore the backup of yesterday" in browser.get("/backups").text
    assert page.html.count(" disabled>") == 1


def test_form_starts_a_backup_and_rejects_other_actions(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    token = browser.get("/backups").token
    assert browser.post("/backups", {"token": token, "do": "runs"}).status == 303
    [run] = served.node.backups.runs()
    assert (run.state, run.by_hand) == (RunState.REQUESTED, True)
    assert browser.post("/backups", {"token": token, "do": "retention/far"}).status == 400


def test_restore_preview_summarizes_restored_and_lost_rows() -> None:
    """Metrics are written every minute, so they are not reported as a loss."""
    plan = build_restore_preview(PLAN, NOW_MS)
    assert plan.restored == "3\N{NARROW NO-BREAK SPACE}409 jobs, 1 secret"
    assert plan.losses == ("1 job lost: web; 2 jobs rolled back",)


class FakeCluster:
    """A cluster that returns a restore plan or raises an error, and counts the calls."""

    def __init__(self, error: RecoveryError | None = None) -> None:
        self.asked = 0
        self._error = error

    def preview_restore(self, _: str) -> Any:
        self.asked += 1
        if self._error is not None:
            raise self._error
        return PLAN


@pytest.mark.parametrize("error", [None, RecoveryError("the archive is of another cluster")])
def test_restore_preview_is_cached_for_ten_minutes(error: RecoveryError | None) -> None:
    """The page refreshes every few seconds, and each preview reads the whole archive."""
    plans = RestorePreviewCache()
    cluster = FakeCluster(error)
    for later_ms in (0, 5_000, 599_999):
        plans.request_preview(cluster, "a", NOW_MS + later_ms)  # type: ignore[arg-type]
    assert cluster.asked == 1
    plan = plans.get("a", NOW_MS)
    assert plan is not None and plan.refused == ("" if error is None else error.message)
    assert plans.get("a", NOW_MS + 600_000) is None and plans.get("b", NOW_MS) is None
