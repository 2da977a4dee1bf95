"""Turn the facts about a location into retention's decisions, in their order. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from ...base.clock import DAY_MS, rfc3339
from ...base.formatting import format_count, shell_quote
from ...base.recorded_phrases import NOTHING_DELETED
from ...services.backup_records.backup_records import Archive
from ..health.restore_test_history import filter_readable_destinations
from ..naming.names import parse_archive_name
from ..naming.ownership import Owner
from ..storage.base import ListedObject, ObjectHead
from .facts import LocationFacts, RetentionRecords
from .retention import (
    NEWEST_VERIFIED,
    RetentionFacts,
    RetentionPlan,
    find_deciding_snapshots,
    plan_retention,
)
from .segment_retention import SegmentPrunePlan, plan_segment_deletion


def plan_snapshots(facts: LocationFacts, *, awaits_last_run: bool = True) -> RetentionPlan:
    """Return the reason to keep or delete each snapshot at a location.

    Without `awaits_last_run`, a last run that has no verified copy here does not block the plan.
    """
    records = facts.records
    known = replace(_reduce_facts(facts), awaits_last_run=awaits_last_run)
    plan = plan_retention([*facts.sizes, *facts.lost], facts.policy, records.now_ms, known)
    # A blocked plan shows no deletions, so confirming it must not release any.
    ends_hold = facts.ignores_hold and records.active_hold is not None and not plan.blocked
    return replace(plan, ends_hold=ends_hold)


def _reduce_facts(facts: LocationFacts) -> RetentionFacts:
    records = facts.records
    evidence = records.evidence
    return RetentionFacts(
        owner=records.owner,
        verified=facts.infer_verified(),
        last_run=records.last_run,
        tests=evidence.tests,
        readable=filter_readable_destinations(records.settings.destinations, evidence.archives),
        stored_elsewhere=records.find_stored_elsewhere() if records.is_local else (),
        hold=facts.hold_on_snapshots,
        timelines=facts.timelines,
        unreadable_records=records.unreadable,
        other_nodes=records.list_other_directories() if records.is_local else (),
        policy_age_ms=records.policy_age.age_ms,
        may_lose_policy_age=records.follows_automatic_recovery,
    )


def find_snapshots_to_read(facts: LocationFacts) -> set[str]:
    """Return the snapshots that a quick check has left unread, although they may change the plan.

    Besides those that the plan relies on, these are any that appeared beside the recorded runs.
    They may belong to a rival of the same generation, which a snapshot's name does not show.
    """
    records = facts.records
    known = _reduce_facts(facts)
    names = find_deciding_snapshots(facts.sizes, facts.policy, records.now_ms, known)
    since_ms = min((run.started_ms for run in records.runs), default=0)
    for name in facts.sizes.keys() - known.verified.keys():
        if (parsed := parse_archive_name(name)) and parsed.created_ms >= since_ms:
            names.add(name)
    return names & facts.timelines.unread


def relax_plan_if_full(facts: LocationFacts, usual: RetentionPlan) -> RetentionPlan | None:
    """Return a plan for a location that has no room for the last run's snapshot, or else None.

    The `usual` plan waits for that snapshot, which cannot arrive until something is deleted. This
    one does not, so a download of the newest verified snapshot must prove that a good one exists.
    """
    relaxed = plan_snapshots(facts, awaits_last_run=False) if facts.records.is_full else usual
    return relaxed if relaxed != usual and relaxed._newest_verified else None


def plan_for_full_destination(
    location: str, usual: RetentionPlan, relaxed: RetentionPlan, mismatched: str | None
) -> RetentionPlan:
    """Offer an operator the `relaxed` plan, unless the download of `mismatched` was damaged."""
    if mismatched is not None:
        dest = shell_quote(location)
        command = f"heroctl snapshot delete {shell_quote(mismatched)} --dest {dest}"
        reason = f"{NEWEST_VERIFIED} no longer matches its digest; to prune, first run {command}"
        return replace(usual, blocked=reason, ends_hold=False)
    # Change segments wait while snapshots need a confirmation, so one prune may not delete all.
    next_steps = (
        "the last upload failed for lack of space, but the newest verified backup is intact: "
        "prune until nothing is left to delete, then run heroctl backup run"
    )
    return replace(relaxed, doubt=f"{relaxed.doubt}; {next_steps}" if relaxed.doubt else next_steps)


def plan_segments(
    facts: LocationFacts,
    plan: RetentionPlan,
    listed: Iterable[ListedObject],
    skip_markers: Iterable[ListedObject],
) -> SegmentPrunePlan | None:
    """Return the `listed` change segments that `plan` makes needless.

    The result is None if continuous backup is off and has left nothing to delete. The listings are
    consumed only as far as needed.
    """
    records = facts.records
    if plan.base is None:
        segments = SegmentPrunePlan((), plan.no_base_reason or "")
    else:
        since_ms = records.now_ms - facts.policy.changes_days * DAY_MS
        cluster_id = records.owner.cluster_id
        hold = facts.hold_on_segments
        segments = plan_segment_deletion(
            listed, plan.base, since_ms, cluster_id, hold, facts.timelines.ownership, skip_markers
        )
    return segments if records.settings.policy.changes_days or segments.deletes else None


@dataclass(frozen=True, slots=True)
class AutomaticPass:
    """Whether a plan is carried out without an operator, and what the pass then reports."""

    may_delete: bool
    warning: str | None


def decide_automatic_pass(records: RetentionRecords, plan: RetentionPlan) -> AutomaticPass:
    """Allow the deletions of a plan that is neither blocked nor in doubt."""
    if plan._awaits_policy_age and records.policy_age.follows_pause:
        # This wait ends by itself and needs no decision, so an alert would only be noise.
        return AutomaticPass(may_delete=False, warning=None)
    if plan.blocked or plan.doubt:
        reason = plan.blocked or f"{plan.doubt}; see heroctl snapshot prune"
        return AutomaticPass(may_delete=False, warning=NOTHING_DELETED + reason)
    if not plan.held:
        return AutomaticPass(may_delete=True, warning=None)
    warning = (
        f"keeping {format_count(len(plan.held), 'backup')} from before the restore that the "
        "current policy would delete; correct the retention settings, or review them with "
        "heroctl snapshot prune"
    )
    return AutomaticPass(may_delete=True, warning=warning)


def find_reason_to_skip(
    name: str, head: ObjectHead, identified: Archive | None, owner: Owner, now_ms: int
) -> str | None:
    """Return why an object stays, whoever asked for its deletion, or None.

    `identified` is the snapshot that the object's metadata or manifest describes.
    """
    if identified is None or identified.cluster_id != owner.cluster_id or not owner.owns(name):
        return "its metadata does not show that it belongs to this cluster"
    if head.locked_until_ms and head.locked_until_ms > now_ms:
        return f"locked until {rfc3339(head.locked_until_ms)}"
    return None


def is_lifecycle_rule_overdue(
    records: RetentionRecords,
    plan: RetentionPlan,
    snapshots: Iterable[ListedObject],
    segments: Iterable[ListedObject],
) -> bool:
    """Check whether a bucket's lifecycle rule should by now have deleted what `plan` deletes.

    With a key that may not delete, the manual prescribes such a rule. It always deletes later than
    retention tries to, so a refusal alone does not mean that it is missing. It counts from the
    upload, which for a repaired copy is later than the date of the snapshot.
    """
    oldest_ms = records.now_ms - records.lifecycle_allowance_ms
    overdue = {each.name for each in snapshots if each.modified_ms <= oldest_ms}
    if overdue.intersection(plan.deletes):
        return True
    if plan.segments is None or not plan.segments.deletes:
        return False
    # One rule often covers the whole bucket, so segments may stay as long as snapshots.
    first = next((each for each in segments if each.name == plan.segments.deletes[0]), None)
    return first is not None and first.modified_ms <= oldest_ms
