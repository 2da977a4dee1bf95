"""Deletes what retention lets go at one destination, after each new verified backup.

A plan comes from names alone. Before an object goes, its own metadata must say that it is ours.
What could not be deleted is no failure of the backup, but it is said: see Pruned.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Any, Final

from ..base.clock import is_future_dated, rfc3339
from ..base.formatting import format_count
from ..catalogue.access_control.authorization import LEADER, Actor
from ..catalogue.backup_records import LOCAL_PREFIX, Archive, CopyState, Pruned, RetentionHold, Run
from ..catalogue.backups import (
    ARCHIVE_PREFIX,
    CONFLICT,
    HOLD,
    RETENTION_PREFIX,
    RUN_PREFIX,
    TEST_PREFIX,
    Backups,
)
from ..config.retention_policy import Policy
from ..crypto.keys import BackupKey
from ..errors import ObjectMissing, StorageDenied
from ..raft.interface import Replicator
from ..state.rows import BACKUPS
from .destination_contents import (
    find_verification_error,
    identify_archive,
    is_copy_stored,
    reconcile,
    remove_copy_from_record,
)
from .names import VERSION_SEPARATOR, segment_listing_marker
from .restore_test_history import filter_readable
from .retention import DAY_MS, Plan, TimelineCheck, holds_segments, plan_retention, plan_versions
from .segment_retention import SegmentPrunePlan, delete_within_time_limit, plan_segment_deletion
from .storage.base import BackupStorage

_RECHECK_MS: Final = 15 * 60_000  # The wait after an incomplete timeline check.

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class Deleted:
    """What became of a plan. `skipped` says of each object why it is still there; `keeps_versions`:
    what was deleted is hidden, and takes room until its versions go, too. `pieces` of continuous
    backup are gone, and `pieces_left` wait for the next call."""

    names: tuple[str, ...]
    skipped: Mapping[str, str]
    warning: str | None = None
    keeps_versions: bool = False
    pieces: int = 0
    pieces_left: int = 0

    def to_json(self) -> dict[str, Any]:
        """As the API answers."""
        return {
            "deleted": list(self.names),
            "skipped": dict(self.skipped),
            "warning": self.warning,
            "keeps_versions": self.keeps_versions,
            "changes": {"deleted": self.pieces, "left": self.pieces_left},
        }


class Retention:
    """That of one destination. Any thread; `look` belongs to one."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        storage: BackupStorage,
        policy: Policy,
        *,
        node: str,
        keys: Sequence[BackupKey] = (),
        changes: BackupStorage | None = None,
        destinations: Sequence[str] = (),
        check_timelines: Callable[[str], TimelineCheck] = lambda _: TimelineCheck(),
    ) -> None:
        """`keys` open backups. `changes` has the pieces of continuous backup; a node's own folder
        has none. `destinations` names all that are configured. `check_timelines` is called with
        the name of this destination before each plan."""
        self._check_timelines = check_timelines
        self._recheck_ms: int | None = None
        self._destinations = destinations
        self._replicator = replicator
        self._backups = backups
        self.storage = storage
        self._policy = policy
        self._own = LOCAL_PREFIX + node
        self._keys = keys
        self._changes = changes
        self._old_pieces = deque[str]()  # are still to be deleted
        self._done: str | None = None  # the newest archive when it was last done
        self._seen: int | None = None  # the fingerprint of the records at that time

    @property
    def name(self) -> str:
        """Of the destination."""
        return self.storage.name

    def prune_due(self) -> None:
        """Deletes what is old, once after each run whose archive is verified here. For an archive
        in the folder of a node it is enough that the run's is verified anywhere: each node cleans
        up its own, also one that leads no more. Costs nothing while the records are as before, and
        no old pieces are left."""
        if self._replicator.machine.is_paused or self._replicator.machine.is_rehearsal:
            return
        if self._old_pieces and (warning := self._delete_pieces(self._old_pieces).warning):
            self._old_pieces.clear()
            self.note(Pruned(self._replicator.clock_ms(), 0, warning))
        if self._recheck_ms is not None and self._replicator.clock_ms() >= self._recheck_ms:
            self._done = self._seen = self._recheck_ms = None
        records = self._replicator.machine.fingerprint(BACKUPS)
        if records == self._seen:
            return
        run = self._last_run()
        archive = self._verified().get(run.archive or "") if run else None
        if archive is not None and archive.name != self._done:
            if self._own in (self.name, *archive.copies):  # else it is for the node that made it
                self.note(self._pruned())
            self._done = archive.name
        self._seen = records

    def _now_ms(self) -> int:
        """The earlier of the state's time and the clock's: either may be a year ahead, and what
        looks old then is not. A clock that shows less than the last run's did is behind."""
        state_ms, clock_ms = self._replicator.time_ms(), self._replicator.clock_ms()
        last = self._last_run()
        is_behind = last is not None and is_future_dated(last.started_ms, clock_ms)
        return state_ms if is_behind else min(state_ms, clock_ms)

    def plan(self, lost: Iterable[str] = (), *, manual: bool = False) -> Plan:
        """Return what would be deleted now and why the rest stays, as if `lost` were there.

        A `manual` plan is for an operator to confirm, so it ignores the hold after a restore.

        Raises:
            StorageError: The destination cannot be listed.
        """
        return self._make_plan(self._check_timelines(self.name), lost, manual=manual)

    def _make_plan(
        self, timelines: TimelineCheck, lost: Iterable[str] = (), *, manual: bool = False
    ) -> Plan:
        hold = self._hold()
        if (self._backups.record(CONFLICT) or {}).get("holds_retention"):
            timelines = replace(timelines, has_conflict=True)
        plan = plan_retention(
            [*(listed.name for listed in self.storage.list()), *lost],
            self._policy,
            self._now_ms(),
            cluster_id=self._cluster_id,
            verified=self._verified(),
            last_run=self._last_run(),
            tests=self._backups.restore_tests(),
            readable=filter_readable(self._destinations, self._backups.archives()),
            stored_elsewhere=self._stored_elsewhere(),
            hold=None if manual else hold,
            timelines=timelines,
            unreadable_records=self._find_unreadable_records(),  # Last: the lists above fill it.
        )
        # A blocked plan shows no deletions, so confirming it must not release any.
        return replace(plan, ends_hold=manual and hold is not None and not plan.blocked)

    def _find_unreadable_records(self) -> list[str]:
        sorts = (ARCHIVE_PREFIX, RUN_PREFIX, TEST_PREFIX)
        return [name for name in self._backups.unreadable() if name.startswith(sorts)]

    def _stored_elsewhere(self) -> set[str]:
        """Return the archives in a node's own directory that a destination also has. Keeping these
        after a failed restore test would fill the disk that the Raft log needs."""
        if not self.name.startswith(LOCAL_PREFIX):
            return set()
        return {
            archive.name
            for archive in self._backups.archives()
            for name, copy in archive.copies.items()
            if name in self._destinations and copy.state is CopyState.OK
        }

    def _hold(self) -> RetentionHold | None:
        hold = self._backups.retention_hold()
        return None if hold is None or self.name in hold.ended_at else hold

    def end_hold(self, actor: Actor) -> None:
        """End the hold after a restore at this destination. The caller has checked permissions."""

        def add_destination(record: dict[str, Any] | None) -> dict[str, Any] | None:
            return record and {**record, "ended_at": sorted({*record["ended_at"], self.name})}

        self._backups.change(HOLD, add_destination, replace(actor, operator=True))

    def plan_versions(self) -> Plan:
        """The same for former versions, which take room and open with the keys of then."""
        versions = {listed.name for listed in self.storage.list_versions()}
        present = {listed.name for listed in self.storage.list()}
        plan = self.plan(versions)
        return self._with_pieces(plan_versions(plan, versions, present), are_former=True)

    def plan_all(self, *, manual: bool = False) -> Plan:
        """Return the result of `plan`, extended by the change segments."""
        return self._with_pieces(self.plan(manual=manual))

    def _with_pieces(self, plan: Plan, *, are_former: bool = False) -> Plan:
        is_on = self._policy.changes_days > 0
        if self._changes is None or (plan.base is None and not is_on):
            return plan
        if plan.base is None:
            return replace(plan, pieces=SegmentPrunePlan((), plan.waits or ""))
        since_ms = self._now_ms() - self._policy.changes_days * DAY_MS
        first = segment_listing_marker(self._cluster_id)
        listed = self._changes.list_versions() if are_former else self._changes.list(first)
        hold = None if plan.ends_hold else self._hold()
        if hold is not None and not holds_segments(hold, self._now_ms()):
            hold = None
        try:
            pieces = plan_segment_deletion(listed, plan.base, since_ms, self._cluster_id, hold)
        except StorageDenied:
            if is_on:
                raise
            return plan  # nobody has asked for the right to list that folder
        return replace(plan, pieces=pieces) if is_on or pieces.deletes else plan

    def delete(
        self,
        names: Iterable[str],
        actor: Actor = LEADER,
        *,
        instead: Mapping[str, str | None] = MappingProxyType({}),
    ) -> Deleted:
        """Deletes these, as far as each one is the cluster's and may be deleted; those `instead` of
        which another object is there, once that was read and opened. The rights of `actor` have
        been checked."""
        names, now_ms = tuple(names), self._now_ms()
        by = replace(actor, operator=True)  # to write records, under the actor's name
        gone: list[str] = []
        skipped: dict[str, str] = {}
        for name in names:
            try:
                other = instead.get(name)
                reason = find_verification_error(self.storage, other, self._keys) if other else None
                reason = reason or self._delete(name, by, now_ms)
            except StorageDenied as error:
                left = f"may not be deleted with these credentials: {error}"
                stay = format_count(len(names) - len(gone), "old backup")
                return Deleted(tuple(gone), skipped, f"{stay} {left}")
            if reason is None:
                gone.append(name)
            else:
                skipped[name] = reason
        hidden = [name for name in gone if VERSION_SEPARATOR not in name]
        keeps_versions = bool(hidden) and self.storage.has_versions() is True
        return Deleted(tuple(gone), skipped, keeps_versions=keeps_versions)

    def delete_pieces(self, plan: Plan) -> Deleted:
        """Deletes those that `plan` lets go, for some seconds."""
        return self._delete_pieces(deque(plan.pieces.deletes if plan.pieces else ()))

    def _delete_pieces(self, names: deque[str]) -> Deleted:
        """Takes out of `names` what is gone."""
        there, warning = len(names), None
        try:
            if self._changes is not None:
                delete_within_time_limit(self._changes, names)
        except StorageDenied as error:
            left = format_count(len(names), "old piece")
            warning = f"{left} of changes may not be deleted with these credentials: {error}"
        if len(names) < there:
            log.info("%s: %d old pieces of changes deleted", self.name, there - len(names))
        return Deleted((), {}, warning, pieces=there - len(names), pieces_left=len(names))

    def _pruned(self) -> Pruned:
        """What a look did. StorageUnavailable: the next look tries again."""
        now_ms = self._replicator.clock_ms()
        timelines = self._check_timelines(self.name)
        self._recheck_ms = None if timelines.outage is None else now_ms + _RECHECK_MS
        try:
            self.reconcile_records(timelines)
            self._forget_lost(timelines)
            plan = self._make_plan(timelines)
            if self._policy.changes_days:
                plan = self._with_pieces(plan)
        except StorageDenied as error:
            if self._may_only_write:  # a choice: then the destination's own rules delete
                return Pruned(now_ms, 0)
            return Pruned(now_ms, 0, f"nothing is deleted: {error}")
        if plan.blocked or plan.doubt:
            reason = plan.blocked or f"{plan.doubt}; see heroctl snapshot prune"
            return Pruned(now_ms, 0, f"nothing is deleted: {reason}")
        done = self.delete(plan.deletes)
        if plan.pieces and not done.warning:
            self._old_pieces = deque(plan.pieces.deletes)
        return Pruned(now_ms, len(done.names), done.warning or _describe_hold(plan))

    def reconcile_records(self, timelines: TimelineCheck | None = None) -> None:
        """Update the records from a listing, leaving out the snapshots of abandoned timelines."""
        abandoned = (timelines or self._check_timelines(self.name)).abandoned
        now_ms = self._replicator.clock_ms()
        reconcile(self._backups, self.storage, self._cluster_id, now_ms, ignored=abandoned)
        for archive in self._backups.archives():
            if archive.name in abandoned and self.name in archive.copies:
                self._forget(archive.name, LEADER)

    def note(self, pruned: Pruned) -> None:
        """Puts it on record, for alerts and `heroctl backup status`."""
        if pruned.warning:
            log.warning("retention at %s: %s", self.name, pruned.warning)
        elif pruned.deleted:
            log.info("retention at %s: %d old backups deleted", self.name, pruned.deleted)
        self._backups.change(RETENTION_PREFIX + self.name, lambda _: pruned)

    def _delete(self, name: str, actor: Actor, now_ms: int) -> str | None:
        """None when the object is gone, else why it is still there."""
        try:
            head = self.storage.head(name)
        except ObjectMissing:
            if VERSION_SEPARATOR not in name:
                self._forget(name, actor)
            return None
        archive = identify_archive(self.storage, name, head)
        if archive is None or archive.cluster_id != self._cluster_id:
            return "its metadata do not say that it is ours"
        if (head.locked_until_ms or 0) > now_ms:
            return f"locked until {rfc3339(head.locked_until_ms or 0)}"
        if head.version and self.storage.can_read_locks(name) is False:
            rights = "s3:GetObjectRetention and s3:GetObjectLegalHold"  # of S3, as versions are
            raise StorageDenied(f"{self.name}: only who has {rights} sees whether it is locked")
        self.storage.delete(name)
        if VERSION_SEPARATOR not in name:
            self._forget(name, actor)
        return None

    def _forget_lost(self, timelines: TimelineCheck) -> None:
        """Takes copies off the record that are gone and would be deleted by now: rules of the
        bucket may have come first, and nobody else would ever end the alert."""
        copies = ((a.name, a.copies.get(self.name)) for a in self._backups.archives())
        lost = {name for name, copy in copies if copy and copy.state is CopyState.MISSING}
        for name in lost.intersection(self._make_plan(timelines, lost).deletes if lost else ()):
            self._forget(name, LEADER)

    def _forget(self, name: str, actor: Actor) -> None:
        """Takes the copy off the record; the record goes with the last copy that is stored."""
        self._backups.change_archive(
            name, lambda kept: remove_copy_from_record(kept, self.name), actor
        )

    def _verified(self) -> dict[str, Archive]:
        """The archives with a verified copy here, or for a node's folder anywhere, by name."""
        anywhere = self.name.startswith(LOCAL_PREFIX)
        return {
            archive.name: archive
            for archive in self._backups.archives()
            for place, copy in archive.copies.items()
            if copy.state is CopyState.OK and (anywhere or place == self.name)
        }

    def remembers(self, name: str) -> bool:
        """Whether a copy was stored here, as far as the cluster knows; it may be lost."""
        copies = (a.copies.get(self.name) for a in self._backups.archives() if a.name == name)
        return any(c and (is_copy_stored(c) or c.state is CopyState.MISSING) for c in copies)

    @property
    def _may_only_write(self) -> bool:
        """Whether the newest good copy here could be stored and not read."""
        copies = (archive.copies.get(self.name) for archive in self._verified().values())
        newest = next(copies, None)
        return newest is not None and newest.is_unread

    def _last_run(self) -> Run | None:
        return next(iter(self._backups.runs()), None)

    @property
    def _cluster_id(self) -> str:
        return self._replicator.status().cluster_id


def _describe_hold(plan: Plan) -> str | None:
    if not plan.held:
        return None
    return (
        f"keeping {format_count(len(plan.held), 'backup')} from before the restore "
        "that the current "
        "policy would delete; correct the retention settings in server.yaml, or review them with "
        "heroctl snapshot prune"
    )
