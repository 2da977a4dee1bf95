"""Decide which backup records a restored generation begins with. Archives contain none."""

from __future__ import annotations

from ..base.codec import unpack
from ..catalogue.backup_records import RetentionHold, to_json
from ..catalogue.backups import HOLD, ORIGIN
from ..state.backups import REHEARSAL
from ..state.machine import View
from ..state.rows import BACKUPS
from .copies import is_copy
from .plan import RestorePlan


def build_initial_backup_records(plan: RestorePlan, replaced: View | None) -> dict[str, object]:
    """Return the backup records that the restored generation starts with, by name.

    `replaced` is the state of the data directory before the restore, or None if it is empty or
    unreadable.
    """
    if plan.options.online or plan.options.undo:  # Both keep the records that the state has.
        return {}
    records: dict[str, object] = {}
    origin: dict[str, object] = {"forced": True} if plan.options.force_bootstrap else {}
    if is_copy(plan.archive.header, plan.present):
        # This replaces the timelines of an earlier copy to which 0.6.0 gave the source's id.
        origin["source"] = plan.archive.header.cluster_id
    if origin:
        records[ORIGIN] = {"epoch": plan.epoch, **origin}
    if plan.is_rehearsal:
        records[REHEARSAL] = {"since_ms": plan.now_ms}
    if replaced is None or plan.cluster_id != plan.present.cluster_id:
        policy = plan.archive.header.retention
        records[HOLD] = to_json(RetentionHold(plan.generation, plan.revision, plan.now_ms, policy))
    elif (row := replaced.get(BACKUPS, HOLD)) is not None:
        records[HOLD] = unpack(unpack(row)["record"])
    return records
