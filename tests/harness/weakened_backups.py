"""The rules by which `BackupRepository` selects a state, each with a way to remove it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Final
from unittest.mock import patch

from heroctl_core.backup import timelines
from heroctl_core.backup.timelines import Timeline, TimelinePoint, is_superseded
from heroctl_core.recovery.recovery_run import RecoveryRun
from heroctl_core.recovery.replay import Replay


def _supersede_any_cluster(old: Timeline, new: Timeline) -> bool:
    def adopt(point: TimelinePoint) -> TimelinePoint:
        return replace(point, cluster_id=new.first.cluster_id)

    return is_superseded(Timeline(tuple(map(adopt, old.points))), new)


def _supersede_despite_record(old: Timeline, new: Timeline) -> bool:
    return is_superseded(old, Timeline(tuple(replace(each, replaces={}) for each in new.points)))


BACKUPS_WITHOUT: Final[dict[str, tuple[object, str, Callable[..., object]]]] = {
    "backup-replaces": (timelines, "is_replaced", lambda *_: False),
    "backup-replaces-revision": (timelines, "is_replaced", lambda old, new: old.id in new.replaces),
    "backup-takeover": (timelines, "is_superseded", lambda *_: False),
    "backup-takeover-cluster": (timelines, "is_superseded", _supersede_any_cluster),
    "backup-takeover-record": (timelines, "is_superseded", _supersede_despite_record),
    "backup-takeover-grace": (timelines, "has_timeline_stopped_at_takeover", lambda *_: True),
    "backup-conflict": (timelines, "require_single_timeline", lambda candidates: candidates[-1]),
    "backup-reverted-disk": (timelines, "refuse_reverted_timeline", lambda *_: None),
    "backup-started": (
        timelines,
        "has_snapshot_before_target",
        lambda timeline, _: bool(timeline.snapshots),
    ),
    "backup-pruned": (timelines, "find_pruned_timelines", lambda *_: []),
    "backup-orphaned": (timelines, "find_rival_timelines_without_snapshots", lambda *_: []),
    "backup-running-cluster": (timelines, "find_running_timeline", lambda *_: None),
    "backup-lineage": (timelines, "break_timeline_tie", lambda tied, *_: tied),
    "backup-gap": (Replay, "find_gap", lambda _: None),
    "backup-former-versions": (Replay, "_list_noncurrent_segment_versions", lambda _: {}),
    "backup-stored-end": (
        RecoveryRun,
        "_check_stored_changes_reach_target_time",
        lambda *_, **__: [],
    ),
}


def remove_rule(name: str | None) -> AbstractContextManager[object]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    return nullcontext() if name is None else patch.object(*BACKUPS_WITHOUT[name])
