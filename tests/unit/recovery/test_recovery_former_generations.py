"""Tests for the check that a generation from before a restore has stored no more backups."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.base.clock import rfc3339
from heroctl_core.errors import RecoveryError
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import EMPTY
from heroctl_core.recovery.facts import StoredEnds, TimelineEnd
from heroctl_core.recovery.former_generations import (
    check_no_backups_since_restore,
    write_seen_revisions,
)

RESTORED_MS = 1_800_000_000_000
HEADER = Header(
    cluster_id="c" * 32,
    cluster_name="prod",
    lineage=(Generation(1, "a" * 16), Generation(2, "b" * 16)),
    members=EMPTY,
    origin="restore",
    created_at=rfc3339(RESTORED_MS),
)
LATE = TimelineEnd(1, 50, RESTORED_MS + 5000, f"{'c' * 12}-g1-{'a' * 16}", "far")


def test_only_later_backups_of_an_earlier_generation_refuse(tmp_path: Path) -> None:
    harmless = (
        replace(LATE, time_ms=RESTORED_MS),
        replace(LATE, generation=2),
        replace(LATE, timeline=f"{'d' * 12}-g1-{'a' * 16}"),
    )
    check_no_backups_since_restore(HEADER, tmp_path, StoredEnds(harmless))
    with pytest.raises(RecoveryError, match="generation 1 stored revision 50 at far"):
        check_no_backups_since_restore(HEADER, tmp_path, StoredEnds((*harmless, LATE)))


def test_backup_that_the_restore_saw_does_not_refuse_despite_a_fast_clock(tmp_path: Path) -> None:
    write_seen_revisions(tmp_path, StoredEnds((LATE,)))
    check_no_backups_since_restore(HEADER, tmp_path, StoredEnds((LATE,)))
    with pytest.raises(RecoveryError, match="stored revision 51"):
        check_no_backups_since_restore(HEADER, tmp_path, StoredEnds((replace(LATE, revision=51),)))
