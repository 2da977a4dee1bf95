"""The sentences below the console's headline."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from heroctl_cli.cluster.health import assess_health
from heroctl_cli.console.health_summary import summarize_health
from heroctl_core.backup.health.recovery_point import RecoveryPoint
from tests.harness.samples.cluster_status import make_alert, make_status

NOW = datetime(2026, 12, 23, 7, 12, tzinfo=UTC)
NOW_MS = int(NOW.timestamp() * 1000)
OFFSITE_POINT = RecoveryPoint(8, is_offsite=True).to_json()
LOSS = "If the whole site were lost now, you would lose the last 8 seconds of changes"
NO_MAJORITY = "This node cannot reach a majority of the voters. It has had no quorum since 04:11"
CRITICAL = make_alert("state_differs")


@pytest.mark.parametrize(
    ("status", "sentence"),
    [
        (
            make_status(True, False, False, has_quorum=False, is_paused=True, alerts=[CRITICAL]),
            f"{NO_MAJORITY}, and needs one of the two that are missing. {LOSS}.",
        ),
        (
            make_status(True, *[False] * 4, has_quorum=False),
            f"{NO_MAJORITY}, and needs two of the four that are missing. {LOSS}.",
        ),
        (make_status(True, False, has_quorum=False), f"{NO_MAJORITY}, and needs n2. {LOSS}."),
        (
            make_status(True, True, False, has_quorum=False, mode_since="2026-12-22T23:11:00Z"),
            f"This node has no leader. It has had no quorum since yesterday 23:11. {LOSS}.",
        ),
        (
            make_status(is_paused=True, alerts=[CRITICAL]),
            f"Backups, alerts and expiry are suspended. {LOSS}.",
        ),
        (
            make_status(True, True, False, alerts=[CRITICAL], restore_tested_at=None),
            f"The cluster still accepts writes. {LOSS}.",
        ),
        (make_status(restore_tested_at=None), f"No restore test has passed yet. {LOSS}."),
        (
            make_status(alerts=[make_alert("key_not_copied")]),
            (
                f"No copy of the cluster key is confirmed. {LOSS}, "
                "provided that a copy of the cluster key survives."
            ),
        ),
        (make_status(), f"{LOSS}."),
    ],
)
def test_most_severe_condition_is_explained(status: Any, sentence: str) -> None:
    result = summarize_health(assess_health(status), NOW_MS)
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
    health = assess_health(make_status(recovery_point={**OFFSITE_POINT, **point}))
    result = summarize_health(health, NOW_MS).sentence
    assert "".join(part.text for part in result).endswith(sentence)
    assert len([part for part in result if part.is_bold]) == 1


@pytest.mark.parametrize("field", ["recovery_point", "restore_tested_at"])
def test_verdict_is_unknown_without_backup_fields(field: str) -> None:
    """A node omits them in its first seconds."""
    status = make_status()
    del status[field]
    assert summarize_health(assess_health(status), NOW_MS).state.tone == "none"
