"""Decide which backup records a restored generation begins with. Archives contain none."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ...backup.naming.timelines import add_replaced_timelines
from ...base.clock import rfc3339
from ...base.codec import unpack
from ...services.backup_records.backup_records import RetentionHold
from ...services.backup_records.declarations import (
    HOLD,
    KEY_COPIES,
    MISSED_WRITES,
    ORIGIN,
    REHEARSAL,
    REPLACES,
)
from ...services.backup_records.record_types import (
    KeyCopy,
    MissedWrites,
    ReplacedTimelines,
    RestoreOrigin,
)
from ...state.rows import BACKUPS
from ...state.view import View
from ...values.timeline_ids import format_timeline_id, shorten_id
from .copies import is_copy
from .plan import RestorePlan

_OLDER_GENERATIONS_MAX: Final = 100


def build_initial_backup_records(plan: RestorePlan, replaced: View | None) -> dict[str, bytes]:
    """Return the encoded backup records that the restored generation starts with, by name.

    `replaced` is the state of the data directory before the restore, or None if it is empty or
    unreadable.
    """
    if plan.options.online or plan.options.undo:  # Both keep the records that the state has.
        return {}
    records: dict[str, bytes] = {}
    origin = RestoreOrigin(epoch=plan.epoch)
    if plan.options.force_bootstrap:
        origin["forced"] = True
    if is_copy(plan.archive.header, plan.present):
        # This replaces the timelines of an old copy that has the source's id (old_buckets.py).
        origin["source"] = plan.archive.header.cluster_id
    if plan.options._is_automatic:
        final = plan.options._final
        origin["intact_epoch"] = plan.epoch if final is None else final.intact_epoch
        origin["lost_until_ms"] = plan.now_ms if final is None else final.lost_until_ms
    if origin != RestoreOrigin(epoch=plan.epoch):
        records[ORIGIN.name] = ORIGIN.encode(origin)
    if (missed := _choose_missed_writes_record(plan, replaced)) is not None:
        records[MISSED_WRITES.name] = MISSED_WRITES.encode(missed)
    for name, confirmation in replaced.items(BACKUPS) if replaced is not None else ():
        if name.startswith(KEY_COPIES.prefix):  # The operator still has these copies of the keys.
            records[name] = unpack(confirmation)["record"]
    for key_id in plan.options._copied_key_ids:
        copy = KeyCopy(copied_at=rfc3339(plan.now_ms), by=plan.options.by)
        records[KEY_COPIES[key_id].name] = KEY_COPIES[key_id].encode(copy)
    if plan.options._final is not None:
        records[REPLACES.name] = REPLACES.encode(_inherit_replaced_timelines(plan))
    if plan.is_rehearsal:
        records[REHEARSAL.name] = REHEARSAL.encode({"since_ms": plan.now_ms})
    if replaced is None or plan.cluster_id != plan.present.cluster_id:
        policy = plan.archive.header.retention
        records[HOLD.name] = HOLD.encode(
            RetentionHold(plan.generation, plan.revision, plan.now_ms, policy)
        )
    elif (row := replaced.get(BACKUPS, HOLD.name)) is not None:
        records[HOLD.name] = unpack(row)["record"]
    return records


def _inherit_replaced_timelines(plan: RestorePlan) -> ReplacedTimelines:
    """Return the timelines that the predecessor has replaced, and those that the restore read.

    A start after a final sign does not read the older timelines. If its snapshots did not name
    them, they would count as superseded, and an old disk's late writes would raise no alert.
    """
    ends = (
        (end.timeline, end.revision, end.time_ms)
        for end in plan.stored.ends
        if end.timeline.startswith(shorten_id(plan.cluster_id))
    )
    return {
        "timeline": format_timeline_id(plan.cluster_id, *plan.lineage[-1]),
        "epoch": plan.epoch,
        "replaces": add_replaced_timelines(plan.archive.header.replaces, ends),
    }


def _choose_missed_writes_record(plan: RestorePlan, replaced: View | None) -> MissedWrites | None:
    """Return this restore's record, unless that of an earlier restore matters more."""
    earlier = None if replaced is None else MISSED_WRITES.read_state(replaced)
    if earlier is None or plan.cluster_id != plan.present.cluster_id:
        return build_missed_writes_record(plan)
    earlier = earlier.apply_restore(plan.archive.header.cluster_id, plan.archive.header.revision)
    stored = plan.stored
    is_fully_listed = bool(stored.ends) and not (stored.warnings or stored.has_empty_directory)
    # The earlier record may still be waiting for a destination that has only just returned.
    return earlier if earlier.last_revision or is_fully_listed else build_missed_writes_record(plan)


def limit_seen_revisions(seen: Mapping[str, int], restored_revision: int) -> dict[str, int]:
    """Drop the oldest generations, so that the record can be written after hundreds of deploys.

    An entry up to `restored_revision` only shortens listings.
    """
    older = sorted((name for name in seen if seen[name] <= restored_revision), key=int)
    dropped = set(older[:-_OLDER_GENERATIONS_MAX])
    return {name: revision for name, revision in seen.items() if name not in dropped}


def build_missed_writes_record(plan: RestorePlan) -> MissedWrites | None:
    """Return the record of the revisions that a plan showed, or None if it replaces no cluster."""
    head = plan.archive.header
    if plan.is_rehearsal or is_copy(head, plan.present):
        return None
    seen = {
        str(end.generation): end.revision
        for end in sorted(plan.stored.ends)
        if end.timeline.startswith(shorten_id(head.cluster_id))
    }
    if plan.present.cluster_id == head.cluster_id:
        # The plan has also shown what is lost from the data directory's own state.
        for generation, _ in plan.present.lineage:
            seen[str(generation)] = max(plan.present.revision, seen.get(str(generation), 0))
    return MissedWrites(
        cluster_name=head.cluster_name,
        cluster_id=shorten_id(head.cluster_id),
        epoch=plan.present.epoch + 1 if plan.options.online else plan.epoch,
        restored=head.revision,
        continued=plan.revision,
        seen=limit_seen_revisions(seen, head.revision),
        is_continuous=head.retention is not None and head.retention.changes_days > 0,
    )
