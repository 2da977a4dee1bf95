"""`status`, `backup status` and the console say the same about every condition of a cluster."""

from __future__ import annotations

import re
from dataclasses import dataclass
from html import unescape
from typing import Any

import pytest

from heroctl_cli.cluster import conditions
from heroctl_cli.cluster.health import assess_health
from heroctl_core.backup.health.recovery_point import RecoveryPoint
from heroctl_core.base.recorded_phrases import UNREADABLE_RECOVERY_POINT
from heroctl_core.server.status import _PAUSED_WARNING, Status
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.samples.backup_history import seed_backups
from tests.harness.samples.cluster_status import make_alert, make_status

LOSS = "you would lose"
NOTHING_STORED = RecoveryPoint(None, is_offsite=True).to_json()
OFF = RecoveryPoint(None, is_offsite=False, enable_hint="to turn them on, do so").to_json()
LOWERED = RecoveryPoint(900, is_offsite=True, is_lowered=True).to_json()
UNREADABLE = {**NOTHING_STORED, "text": UNREADABLE_RECOVERY_POINT}
STORED_UNTIL = "changes are stored up to 2026-12-23T04:10:00Z, at far"
SETUP = "accepting writes, with setup steps left"


def make_lag(text: str) -> dict[str, Any]:
    return {"text": text, "at_most": True, "destinations": {}}


@dataclass(frozen=True)
class Case:
    """A status, in which None for `recovery_point` omits it, and what must be said about it."""

    status: Any
    headline: str
    severity: str
    advice: str = ""
    recovery: str = LOSS


CASES = {
    "healthy": Case(make_status(), "healthy", "ok"),
    "single node": Case(make_status(True), "healthy", "ok"),
    "join": Case(make_status(alerts=[make_alert("member_joined", "n3")]), "healthy", "ok"),
    "outage that has ended": Case(
        make_status(alerts=[make_alert("read_only"), make_alert("member_missing", "n3")]),
        *("healthy", "ok"),
    ),
    "snapshot before the first changes": Case(
        make_status(exposure=make_lag("no destination has the changes yet")), "healthy", "ok"
    ),
    "problems": Case(
        make_status(alerts=[make_alert("disk_slow")], warnings=["one", "two"]),
        *("accepting writes, with 1 alert and 2 warnings", "warn"),
    ),
    "not a member": Case(make_status(has_quorum=False, cluster_id=""), "not a member yet", "warn"),
    "starting": Case(make_status(has_quorum=False, mode="STARTING"), "starting", "warn"),
    "contested": Case(
        make_status(True, False, False, has_quorum=False, fencing="contested"),
        *("read-only (split-brain conflict)", "bad", "decide which cluster to keep"),
    ),
    "suspended": Case(
        make_status(has_quorum=False, fencing="suspended"),
        *("read-only (restored elsewhere)", "bad", "do not force a bootstrap"),
    ),
    "no majority": Case(
        make_status(True, False, False, has_quorum=False, exposure=make_lag(STORED_UNTIL)),
        *("read-only (no quorum)", "bad", "sudo systemctl start heroctl-server", STORED_UNTIL),
    ),
    "no majority for long": Case(
        make_status(True, False, False, has_quorum=False, alerts=[make_alert("read_only")]),
        *("read-only (no quorum), with 1 alert", "bad", "runbooks.md covers lost ones"),
    ),
    "no leader": Case(
        make_status(has_quorum=False),
        *("read-only (no quorum)", "bad", "check the nodes' disks and network"),
    ),
    "not ready": Case(make_status(is_ready=False), "not accepting writes", "bad"),
    "degraded": Case(
        make_status(True, True, False),
        *("degraded (a voter is missing)", "warn", "start the missing nodes"),
    ),
    "rehearsal": Case(
        make_status(is_rehearsal=True, is_paused=True),
        *("rehearsal", "warn", "do not use it in production"),
    ),
    "paused": Case(
        make_status(is_paused=True, warnings=[_PAUSED_WARNING]),
        *("paused since the restore, with 1 warning", "warn", "heroctl cluster resume"),
    ),
    "unconfirmed": Case(
        make_status(fencing="unconfirmed", warnings=["UNCONFIRMED: start n2"]),
        *("unconfirmed since the restore, with 1 warning", "warn", "start n2"),
    ),
    "unconfirmed for long": Case(
        make_status(
            fencing="unconfirmed",
            warnings=["UNCONFIRMED: start n2"],
            alerts=[make_alert("backup_blocked")],
        ),
        *("unconfirmed since the restore, with 1 alert", "bad", "start n2"),
    ),
    "critical alert": Case(
        make_status(alerts=[make_alert("disk_slow"), make_alert("key_outdated")]),
        *("not safe, with 2 alerts", "bad", "heroctl key install KIT"),
    ),
    "conflict": Case(
        make_status(alerts=[make_alert("timeline_conflict")]),
        *("not safe, with 1 alert", "bad", "stop the other cluster"),
        recovery="unknown until the alert timeline_conflict is resolved",
    ),
    "nothing stored": Case(
        make_status(recovery_point=NOTHING_STORED), "not safe", "bad", "heroctl backup doctor"
    ),
    "unusable backups": Case(
        make_status(recovery_point=LOWERED, restore_tested_at=None),
        *("not safe", "bad", "heroctl backup doctor"),
    ),
    "unreadable backups": Case(
        make_status(recovery_point=UNREADABLE),
        *("the backups cannot be read", "bad", "heroctl backup doctor", UNREADABLE_RECOVERY_POINT),
    ),
    "unknown backups": Case(
        make_status(recovery_point=None), "accepting writes", "none", recovery="unknown"
    ),
    "backups off": Case(
        make_status(recovery_point=OFF), SETUP, "warn", "turn backups on", "backups are off"
    ),
    "key not copied": Case(
        make_status(alerts=[make_alert("key_not_copied")]),
        *("accepting writes, with 1 alert", "warn", "heroctl key confirm KIT"),
    ),
    "untested": Case(
        make_status(recovery_point=NOTHING_STORED, restore_tested_at=None),
        *(SETUP, "warn", "run a restore test"),
    ),
}


def test_table_has_every_condition() -> None:
    defined = {each for each in vars(conditions).values() if isinstance(each, conditions.Condition)}
    assert {assess_health(case.status).condition for case in CASES.values()} == defined


@pytest.mark.parametrize("name", CASES)
def test_commands_and_console_agree(
    cli: Any,
    served: ServedNode,
    browser: ConsoleBrowser,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
) -> None:
    case = CASES[name]
    seed_backups(served.node, days=1)
    reported = served.node.status().to_json() | case.status
    if reported["recovery_point"] is None:
        del reported["recovery_point"]
    monkeypatch.setattr(Status, "to_json", lambda *_: reported.copy())
    address = ("--addr", f"unix:{served.socket}")
    status = cli("status", *address)
    backups = cli("backup", "status", *address)
    overview = browser.get("/overview")

    assert re.findall(r"(?m)^health +(.*)", status.out) == [case.headline]
    assert re.findall(r"(?m)^health: (.*)", backups.out) == [case.headline]
    label = case.headline.capitalize()
    assert unescape(re.findall(r"<h1[^>]*>(.*)</h1>", overview.html)[0]) == f"{label}."
    badge = rf'class="state {case.severity}" href="/">.*</svg>{re.escape(label)}</a>'
    assert re.search(badge, overview.html) and re.search(badge, browser.get("/jobs").html)
    for text in (status.out + status.err, backups.out + backups.err, overview.text):
        assert case.advice.lower() in text.lower()
        assert case.recovery.lower() in text.lower()
        if case.recovery not in (LOSS, "backups are off"):
            assert LOSS not in text
    if case.headline in ("healthy", SETUP):
        assert not status.err
