"""The health verdict for each state of the cluster."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from heroctl_cli.console.health_summary import summarize_health

NOW = datetime(2026, 12, 23, 7, 12, tzinfo=UTC)
NOW_MS = int(NOW.timestamp() * 1000)
OFFSITE_POINT = {"seconds": 8, "offsite": True, "at_most": False}
CRITICAL = {"severity": "critical"}
WARNING = {"severity": "warning"}


def make_status(**changes: Any) -> dict[str, Any]:
    """Return the status of a healthy cluster, with the given fields replaced."""
    members = [{"voter": True, "is_connected": True}] * 3
    return {
        "cluster_id": "c" * 32,
        "role": "follower",
        "has_quorum": True,
        "fencing": "serving",
        "is_paused": False,
        "mode_since": "2026-12-23T04:11:00Z",
        "members": members,
        "alerts": [],
        "recovery_point": OFFSITE_POINT,
        "restore_tested_at": "2026-12-14T04:00:09Z",
        **changes,
    }


TWO_OF_THREE_DOWN = [{"voter": True, "is_connected": each} for each in (True, False, False)]
LOSS = "If the whole site were lost now, you would lose the last 8 seconds of changes."


@pytest.mark.parametrize(
    ("overrides", "tone", "label", "sentence"),
    [
        (
            {
                "has_quorum": False,
                "is_paused": True,
                "members": TWO_OF_THREE_DOWN,
                "alerts": [CRITICAL],
            },
            *("bad", "The cluster is read-only"),
            (
                "This node has had no quorum since 04:11. It cannot reach two of three nodes. "
                "Start or reconnect one of them."
            ),
        ),
        (
            {"has_quorum": False, "mode_since": "2026-12-22T23:11:00Z"},
            *("bad", "The cluster is read-only"),
            "There has been no leader since yesterday 23:11. Check the nodes' disks and network.",
        ),
        (
            {"is_paused": True, "alerts": [CRITICAL]},
            *("warn", "Paused since the restore"),
            "Backups, alerts and expiry are suspended until you run heroctl cluster resume.",
        ),
        (
            {"alerts": [WARNING, CRITICAL], "restore_tested_at": None},
            *("bad", "Not safe"),
            f"{LOSS} The cluster itself is healthy.",
        ),
        (
            {"fencing": "unconfirmed"},
            *("warn", "Unconfirmed since the restore"),
            "Backups are on hold until the old cluster is known to be gone. See heroctl status.",
        ),
        (
            {"restore_tested_at": None, "alerts": [WARNING]},
            *("warn", "Not safe yet", LOSS),
        ),
        ({"alerts": [WARNING]}, "warn", "Safe, with 1 warning", LOSS),
        ({"alerts": [WARNING] * 2}, "warn", "Safe, with 2 warnings", LOSS),
        ({"members": TWO_OF_THREE_DOWN[:2]}, "warn", "Safe, with 1 node unreachable", LOSS),
        ({}, "ok", "Healthy", LOSS),
    ],
)
def test_most_severe_condition_determines_the_verdict(
    overrides: dict[str, Any], tone: str, label: str, sentence: str
) -> None:
    """A missing quorum outranks backups, and a cluster without a restore test is never safe."""
    result = summarize_health(make_status(**overrides), NOW_MS)
    assert (result.state.tone, result.state.label) == (tone, label)
    assert "".join(part.text for part in result.sentence) == sentence


@pytest.mark.parametrize(
    ("point", "sentence"),
    [
        ({"seconds": 0}, "If the whole site were lost now, you would lose nothing."),
        (
            {"seconds": 0, "offsite": False, "condition": "the disk survives"},
            "If every node were lost now, you would lose nothing, provided that the disk survives.",
        ),
        (
            {"seconds": 172_800},
            "If the whole site were lost now, you would lose the last 2 days of changes.",
        ),
        (
            {"at_most": True},
            (
                "If the whole site were lost now, you would lose at most the last "
                "8 seconds of changes."
            ),
        ),
        (
            {"at_most": True, "seconds": 10_799},
            "If the whole site were lost now, you would lose at most the last 3 hours of changes.",
        ),
        (
            {"offsite": False},
            "If every node were lost now, you would lose the last 8 seconds of changes.",
        ),
        (
            {"offsite": False, "seconds": None},
            "If every node were lost now, you would lose everything: there is no backup elsewhere.",
        ),
    ],
)
def test_recovery_point_is_stated_with_the_loss_in_bold(
    point: dict[str, Any], sentence: str
) -> None:
    result = summarize_health(
        make_status(recovery_point={**OFFSITE_POINT, **point}), NOW_MS
    ).sentence
    assert "".join(part.text for part in result) == sentence
    assert len([part for part in result if part.is_bold]) == 1


def test_verdict_is_unknown_without_backup_fields() -> None:
    """A node omits them in its first seconds, or if it runs an older release."""
    older = make_status()
    for key in ("alerts", "recovery_point", "restore_tested_at"):
        del older[key]
    assert summarize_health(older, NOW_MS).state.label == "Not known yet"
