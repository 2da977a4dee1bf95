"""The rules of restores, confirmations, retention and self-repair, each with a way to remove it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from typing import Final
from unittest.mock import patch

from heroctl_core.backup.conflicts import collisions
from heroctl_core.backup.continuous import progress
from heroctl_core.backup.continuous.sender import SegmentSender
from heroctl_core.backup.health import safety
from heroctl_core.backup.inventory import coverage, destination_records
from heroctl_core.backup.inventory.authentication import Unproven
from heroctl_core.backup.inventory.findings import Judgement
from heroctl_core.backup.naming import timelines
from heroctl_core.backup.naming.old_buckets import SegmentOwnership
from heroctl_core.backup.naming.ownership import Owner
from heroctl_core.backup.naming.timelines import Timeline, TimelinePoint, is_superseded
from heroctl_core.backup.repair import location_check
from heroctl_core.backup.repair import rules as repair_rules
from heroctl_core.backup.repair import service as repair_service
from heroctl_core.backup.repair.service import SelfRepair
from heroctl_core.backup.runs import scheduler
from heroctl_core.backup.storage import s3_errors, watchdog
from heroctl_core.backup.storage.watchdog import Watchdog
from heroctl_core.errors import StorageDenied
from heroctl_core.node.offline import save as offline_save
from heroctl_core.node.restores.confirmation import Confirmer
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import StoredState, read_stored_state
from heroctl_core.recovery.applying import execution
from heroctl_core.recovery.planning import confirmation_rules, credentials, plan
from heroctl_core.recovery.planning.credentials import TokenEvidence
from heroctl_core.recovery.source import discovery, shortfalls
from heroctl_core.recovery.source.recovery_run import RecoveryRun
from heroctl_core.recovery.source.replay import Replay


def _supersede_any_cluster(old: Timeline, new: Timeline) -> bool:
    def adopt(point: TimelinePoint) -> TimelinePoint:
        return replace(point, cluster_id=new.first.cluster_id)

    return is_superseded(Timeline(tuple(map(adopt, old.points))), new)


def _supersede_despite_record(old: Timeline, new: Timeline) -> bool:
    return is_superseded(old, Timeline(tuple(replace(each, replaces={}) for each in new.points)))


def _trust_repeated_denial(
    sender: SegmentSender, _previous: object, segment: progress.SpooledSegment
) -> bool:
    """Count a segment as stored if it is denied twice while a newer one is accepted (0.8.0)."""
    storage = sender._storage
    spool = sender._spool
    uploaded_early = vars(sender).setdefault("uploaded_early", set())
    if segment in uploaded_early:
        return True
    if (data := spool.read(segment)) is None:
        return False
    try:
        storage.put_bytes(segment.name, data)
    except StorageDenied:
        newest = spool.segments[-1]
        if newest == segment or (newest_data := spool.read(newest)) is None:
            raise
        storage.put_bytes(newest.name, newest_data)
        uploaded_early.add(newest)
        with suppress(StorageDenied):
            storage.put_bytes(segment.name, data)
    return True


def _read_committed_state(data_dir: DataDirectory) -> StoredState:
    """Omit the log's uncommitted entries, so that no later check can tell."""
    assert data_dir.header is not None
    directory = data_dir.generation_directory
    stored = read_stored_state(directory, data_dir.header, include_uncommitted=False)
    return replace(stored, index=stored.last_index, term=stored.last_term)


def _return(value: object) -> Callable[..., object]:
    return lambda *_, **__: value


BACKUPS_WITHOUT: Final[dict[str, tuple[object, str, object]]] = {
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
    # Restores are exact or refused.
    "backup-refusal": (shortfalls, "refuse_older_state", _return(None)),
    "backup-unlisted": (shortfalls, "find_unlisted_destinations", _return({})),
    "backup-unreadable-snapshot": (shortfalls, "could_snapshot_be_better", _return(False)),
    "backup-unreadable-segment": (Replay, "find_unreadable_segment", _return(None)),
    "backup-unreadable-rival": (shortfalls, "could_be_rival", _return(False)),
    "backup-unreachable": (shortfalls, "is_unreadable_by_design", _return(True)),
    "backup-exact-target": (RecoveryRun, "_is_target_reached", _return(None)),
    "backup-watchdog": (Watchdog, "guard", lambda _, storage, _timeout_s=0: storage),
    "backup-discovery": (discovery, "find_new_destinations", lambda *_: []),
    # At most one recovery confirms itself, and a single one always can.
    "backup-claim": (confirmation_rules, "is_claim_settled", _return(True)),
    "backup-claim-settled": (confirmation_rules, "is_claim_settled", _return(False)),
    "backup-claim-own": (confirmation_rules, "is_claim_of_ancestry", _return(False)),
    "backup-claim-quorum": (confirmation_rules, "has_destination_quorum", _return(True)),
    "backup-rival-recovery": (confirmation_rules, "is_rival_recovery", _return(False)),
    "backup-not-destroyed": (confirmation_rules, "has_stored_since_restore", _return(False)),
    "backup-continued": (confirmation_rules, "has_earlier_recovery_continued", _return(False)),
    # A cluster leaves the objects of its copies alone.
    "backup-own-snapshots": (Owner, "owns", _return(True)),
    "backup-own-segments": (SegmentOwnership, "owns", _return(True)),
    # The status follows the evidence, and self-repair acts on it.
    "backup-evidence": (safety.BackupEvidence, "list_findings", lambda *_: []),
    "backup-verify-reports": (coverage, "Judgement", _return(Judgement())),
    "backup-repair": (SelfRepair, "run_due", _return(None)),
    "backup-repair-paused": (repair_rules, "may_repair", _return(True)),
    "backup-repair-unreadable": (repair_rules, "is_proven", _return(True)),
    "backup-repair-snapshot": (repair_rules, "may_take_snapshot", _return(False)),
    "backup-repair-hourly": (repair_rules, "may_take_snapshot", _return(True)),
    # A copy counts only while a check confirms it. Each of these restores a rule of release 0.10.0.
    "backup-failed-checks": (location_check, "plan_marks", _return({})),
    "backup-frequent-checks": (repair_service, "CHECK_INTERVAL_S", 3600),
    "backup-local-checks": (SelfRepair, "_has_recorded_copy", _return(False)),
    "backup-read-checks": (location_check, "check_snapshot_is_readable", _return(None)),
}

# Only the simulation of real nodes needs these.
OPERATIONS_WITHOUT: Final[dict[str, tuple[object, str, Callable[..., object]]]] = {
    "backup-collision": (collisions, "record_collision", _return(None)),
    "backup-junk": (collisions, "authenticate_segment", _return(Unproven.UNREADABLE)),
    "backup-moved": (destination_records, "compute_url_id", lambda storage: storage.name),
    "backup-slow": (watchdog, "report_activity", _return(None)),
    "backup-restore-snapshot": (scheduler, "plan_run_after_restore", _return(None)),
    "backup-last-timeline": (timelines, "find_surviving_timelines", lambda found: found[:1]),
    "backup-override": (confirmation_rules, "find_overridable_claims", _return([])),
    "backup-overridden": (Confirmer, "_may_be_overridden", _return(False)),
    # A restore loses no write and revives no token. Each of these restores a rule of 0.12.0.
    "restore-whole-log": (offline_save, "read_whole_log", _read_committed_state),
    "restore-survivor": (plan, "refuse_outdated_survivor", _return(())),
    "restore-unreachable": (shortfalls, "is_unreadable_by_design", _return(True)),
    "restore-stored-end": (RecoveryRun, "_check_stored_changes_reach_target_time", _return([])),
    "restore-own-revocations": (execution, "compare_with_target", _return(TokenEvidence())),
    "restore-stored-revocations": (TokenEvidence, "add_stored_state", lambda found, *_: found),
    # Across an earlier restore, the audit log tells a revoked token from a rolled-back one.
    "restore-audit-log": (credentials._History, "revokes", _return(False)),
    "restore-undo": (credentials._History, "explains", _return(False)),
}

# Only the simulation of failing requests needs these. Each restores a rule of release 0.8.0.
REQUESTS_WITHOUT: Final[dict[str, tuple[object, str, object]]] = {
    "backup-upload-evidence": (SegmentSender, "_upload_segment", _trust_repeated_denial),
    "backup-failing-snapshot": (progress, "_FAILING_UPLOAD_WAIT_MS", (10**15, 10**15)),
    "backup-retried-statuses": (s3_errors, "_TRANSIENT_STATUSES", {429, 500, 502, 503, 504}),
}


def remove_rule(name: str | None) -> AbstractContextManager[object]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    rules = {**BACKUPS_WITHOUT, **OPERATIONS_WITHOUT, **REQUESTS_WITHOUT}
    return nullcontext() if name is None else patch.object(*rules[name])
