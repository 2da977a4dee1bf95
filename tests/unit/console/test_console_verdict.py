"""The first sentence, in every state of the cluster."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from heroctl_cli.console.health_summary import summarize_health

NOW = datetime(2026, 12, 23, 7, 12, tzinfo=UTC)
NOW_MS = int(NOW.timestamp() * 1000)
FAR = {"seconds": 8, "offsite": True, "at_most": False}
CRITICAL, WARNING = {"severity": "critical"}, {"severity": "warning"}


def status(**changes: Any) -> dict[str, Any]:
    """The answer of a node of a cluster that is well."""
    members = [{"voter": True, "is_connected": True}] * 3
    return {
        "has_quorum": True,
        "is_paused": False,
        "mode_since": "2026-12-23T04:11:00Z",
        "members": members,
        "alerts": [],
        "recovery_point": FAR,
        "restore_tested_at": "2026-12-14T04:00:09Z",
        **changes,
    }


AWAY = [{"voter": True, "is_connected": each} for each in (True, False, False)]
LOSS = "If the whole site were lost now, you would lose the last 8 seconds of changes."


@pytest.mark.parametrize(
    ("given", "tone", "words", "sentence"),
    [
        (
            {"has_quorum": False, "is_paused": True, "members": AWAY, "alerts": [CRITICAL]},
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
            {"restore_tested_at": None, "alerts": [WARNING]},
            *("warn", "Not safe yet", LOSS),
        ),
        ({"alerts": [WARNING]}, "warn", "Safe, with 1 warning", LOSS),
        ({"alerts": [WARNING] * 2}, "warn", "Safe, with 2 warnings", LOSS),
        ({"members": AWAY[:2]}, "warn", "Safe, with 1 node unreachable", LOSS),
        ({}, "ok", "Healthy", LOSS),
    ],
)
def test_the_first_that_holds_is_said(
    given: dict[str, Any], tone: str, words: str, sentence: str
) -> None:
    """A cluster that cannot be written says nothing of backups; one that nobody ever restored is
    not safe, whatever else is well."""
    found = summarize_health(status(**given), NOW_MS)
    assert (found.state.tone, found.state.label) == (tone, words)
    assert "".join(part.text for part in found.sentence) == sentence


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
def test_what_a_fire_would_take(point: dict[str, Any], sentence: str) -> None:
    """By the number of heroctl status; what one looks for is bold."""
    found = summarize_health(status(recovery_point={**FAR, **point}), NOW_MS).sentence
    assert "".join(part.text for part in found) == sentence
    assert len([part for part in found if part.is_bold]) == 1


def test_a_node_that_does_not_know_says_so() -> None:
    """In its first seconds, and one of an older release in the middle of an upgrade."""
    older = status()
    for key in ("alerts", "recovery_point", "restore_tested_at"):
        del older[key]
    assert summarize_health(older, NOW_MS).state.label == "Not known yet"
