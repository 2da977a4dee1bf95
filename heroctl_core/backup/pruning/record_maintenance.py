"""Keep the backup records in step with what a location stores. This module deletes no backup."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from ...base.clock import DAY_MS
from ...services.access_control.authorization import LEADER, Actor
from ...services.backup_records.backup_records import CopyState
from ...services.backup_records.backup_store import Backups
from ..inventory.destination_contents import is_copy_stored, reconcile, remove_copy_from_record
from ..naming.ownership import Owner, TimelineCheck
from ..storage.base import BackupStorage
from .decisions import plan_snapshots
from .facts import LocationFacts, RetentionRecords
from .retention import RetentionFacts, plan_retention


@dataclass(frozen=True, slots=True)
class RecordMaintenance:
    """The writer of the records of the copies in `storage`. Thread-safe."""

    backups: Backups
    storage: BackupStorage
    has_moved: Callable[[], bool]
    read_records: Callable[[], RetentionRecords]
    gather_facts: Callable[[TimelineCheck], LocationFacts]

    def reconcile(
        self, timelines: TimelineCheck, owner: Owner, now_ms: int, ignored: Collection[str] = ()
    ) -> None:
        """Update the records from a listing. Abandoned and `ignored` snapshots get no new one."""
        reconcile(
            self.backups,
            self.storage,
            owner,
            now_ms,
            timelines.abandoned.union(ignored),
            self.has_moved,
            forget_expired=lambda missing: self._forget_expired_missing_copies(timelines, missing),
        )
        for archive in self.backups.archives():
            if archive.name in timelines.abandoned and self.storage.name in archive.copies:
                self.forget_copy(archive.name)

    def _forget_expired_missing_copies(
        self, timelines: TimelineCheck, newly_missing: Collection[str]
    ) -> None:
        """Remove the records of missing snapshot copies that have expired anyway.

        The bucket's lifecycle rules may delete a copy before retention does. If the record stayed,
        the `copy_missing` alert would never end.
        """
        records = self.read_records()
        lost = {
            archive.name: archive.created_ms
            for archive in records.evidence.archives
            if (copy := archive.copies.get(records.location))
            and (copy.state is CopyState.MISSING or archive.name in newly_missing)
        }
        if not lost:
            return
        if records.is_local:  # A former leader gets no newer snapshots to displace its last ones.
            oldest_ms = records.now_ms - records.settings.policy.days * DAY_MS
            expired = {name for name, created_ms in lost.items() if created_ms <= oldest_ms}
        else:
            # A lifecycle rule keeps deleting while an outage or a failed run blocks retention.
            facts = replace(self.gather_facts(replace(timelines, outage=None)), lost=lost)
            plan = plan_snapshots(facts, awaits_last_run=False)
            # A copy expires only after a newer one has replaced it.
            stored = [a for a in facts.records.find_verified().values() if a.name not in lost]
            newest_ms = max((archive.created_ms for archive in stored), default=0)
            expired = {name for name in lost.keys() & plan.deletes if lost[name] < newest_ms}
        for name in sorted(expired):
            self.forget_copy(name)

    def forget_expired_unread_copies(self, records: RetentionRecords) -> None:
        """Remove the records of expired copies at a write-only destination.

        The bucket's lifecycle rules delete those copies unnoticed, so they would stay `ok` forever.
        """
        names = [each.name for each in records.evidence.archives if records.location in each.copies]
        facts = RetentionFacts(
            owner=records.owner,
            verified=records.find_verified(),
            last_run=records.last_run,
            policy_age_ms=records.policy_age.age_ms,
        )
        plan = plan_retention(names, records.settings.policy, records.now_ms, facts)
        if plan.doubt:
            return
        for name in plan.deletes:
            self.forget_copy(name)

    def forget_copy(self, name: str, actor: Actor = LEADER) -> None:
        """Remove the copy here from the record of a snapshot, and the record with its last copy."""
        self.backups._change_archive(
            name, lambda record: remove_copy_from_record(record, self.storage.name), actor
        )

    def has_record_of(self, name: str) -> bool:
        """Check whether the records list a copy here, even one that is now missing."""
        archives = (each for each in self.backups.archives() if each.name == name)
        copies = (archive.copies.get(self.storage.name) for archive in archives)
        return any(c and (is_copy_stored(c) or c.state is CopyState.MISSING) for c in copies)
