"""Tests for the states in which no next backup may be promised."""

from __future__ import annotations

import pytest

from heroctl_core.base.recorded_phrases import SELF_CONFIRMING
from heroctl_core.responses.backup_holds import iter_backup_holds

HEALTHY = {
    "fencing": "serving",
    "has_quorum": True,
    "mode": "NORMAL",
    "is_paused": False,
    "is_rehearsal": False,
    "alerts": [],
    "warnings": [],
}
READ_ONLY = {"has_quorum": False, "mode": "READ_ONLY"}
UNCONFIRMED = {"fencing": "unconfirmed"}


@pytest.mark.parametrize(
    ("changes", "words", "is_routine"),
    [
        ({"mode": "DEGRADED", "alerts": [{"name": "timeline_conflict"}]}, [], False),
        (READ_ONLY, ["quorum"], False),
        (READ_ONLY | {"mode": "STARTING"}, ["quorum"], True),
        (READ_ONLY | {"fencing": "contested", "is_paused": True}, ["conflict", "paused"], False),
        (UNCONFIRMED, ["confirmed"], False),
        (UNCONFIRMED | {"warnings": [f"UNCONFIRMED: {SELF_CONFIRMING}"]}, ["confirmed"], True),
        (UNCONFIRMED | {"is_rehearsal": True, "is_paused": True}, ["rehearsal"], False),
        ({"alerts": [{"name": "changes_wrong"}] * 2}, ["changes_wrong"], False),
    ],
)
def test_each_hold_is_named_once(changes, words, is_routine):
    holds = list(iter_backup_holds(HEALTHY | changes))
    for hold, word in zip(holds, words, strict=True):
        assert word in hold.text and hold.is_routine == is_routine
