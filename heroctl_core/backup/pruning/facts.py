"""Name the facts on which retention decides at one location. This module does no I/O.

A location is a destination or a node's own backup directory. `LocationFacts` adds what it stores to
the `RetentionRecords`, and `plan_snapshots` reduces both to the `RetentionFacts` of the rules.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from ...base.clock import DAY_MS, is_future_dated
from ...base.recorded_phrases import describes_lack_of_space, is_error_of
from ...config.retention_policy import RetentionPolicy
from ...services.backup_records.backup_records import (
    LOCAL_PREFIX,
    Archive,
    CopyState,
    Pruned,
    RetentionHold,
    Run,
    RunState,
)
from ...services.backup_records.copy_states import JudgedArchive, find_good_locations
from ...services.backup_records.record_types import PolicyAge
from ..health.safety import BackupEvidence
from ..inventory.evicted import has_verdict, infer_evicted_records, infer_records_before
from ..naming.ownership import Owner, TimelineCheck
from .policy_age import advance_policy_age

# Providers round an expiry up to midnight, and may then take days to delete the object.
_LIFECYCLE_DELAY_DAYS: Final = 7


@dataclass(frozen=True, slots=True)
class RetentionSettings:
    """The configuration of retention at one location.

    `destinations` names all configured ones. `interval_ms` is the longest gap in the backup
    schedule. `is_bucket` means that the location may have lifecycle rules.
    """

    cluster: str
    node: str
    policy: RetentionPolicy
    destinations: Sequence[str] = ()
    interval_ms: int = DAY_MS
    is_bucket: bool = False


@dataclass(frozen=True, slots=True)
class RetentionRecords:
    """What a node knows about `location` without sending it a request. Lists are newest first."""

    location: str
    settings: RetentionSettings
    owner: Owner
    members: Collection[str]
    now_ms: int  # The result of `choose_conservative_time_ms`.
    evidence: BackupEvidence
    runs: Sequence[Run]
    hold: RetentionHold | None  # It may have ended at this location.
    follows_automatic_recovery: bool
    recorded_policy_age: PolicyAge | None
    last_result: Pruned | None
    unreadable: Collection[str]  # The names of the records that this node cannot decode.

    @property
    def is_local(self) -> bool:
        return self.location.startswith(LOCAL_PREFIX)

    @property
    def last_run(self) -> Run | None:
        return next(iter(self.runs), None)

    @property
    def last_run_snapshot(self) -> JudgedArchive | None:
        """The snapshot of the newest run, if it has a good copy here."""
        run = self.last_run
        return self.find_verified().get(run.archive or "") if run else None

    def is_pass_due(self, clock_ms: int) -> bool:
        """Check whether the newest run's snapshot is here, and no recorded pass has followed it."""
        run = self.last_run
        last = self.last_result
        if run is None or self.last_run_snapshot is None:
            return False
        if last is None or is_future_dated(last.time_ms, clock_ms):
            return True
        return last.time_ms < run.started_ms

    @property
    def active_hold(self) -> RetentionHold | None:
        """The hold after the last restore, unless an operator has ended it here."""
        return None if self.hold is None or self.location in self.hold.ended_at else self.hold

    @property
    def deployed_ms(self) -> int | None:
        """The time of the last restore, if it was an automatic recovery with continuous backup.

        Each such deploy renews the hold and drops the records of verified snapshots. If it were
        treated like other restores, a weekly deploy would keep every change segment forever.
        """
        if not self.follows_automatic_recovery or self.hold is None or self.hold.policy is None:
            return None
        return self.hold.restored_ms if self.settings.policy.changes_days else None

    @property
    def policy_age(self) -> PolicyAge:
        """For how long the policy has applied to regular backups by now."""
        interval_ms = self.settings.interval_ms
        run = self.last_run
        if run is None or run.by_hand:  # A sparse schedule does not explain the time before it.
            interval_ms = min(interval_ms, DAY_MS)
        has_warning = self.last_result is not None and self.last_result.warning is not None
        last = self.recorded_policy_age
        policy = self.settings.policy
        return advance_policy_age(last, policy, self.now_ms, interval_ms, has_warning=has_warning)

    @property
    def lifecycle_allowance_ms(self) -> int:
        """For how long after its upload an expired object may wait for a lifecycle rule."""
        interval_days = self.settings.interval_ms // DAY_MS
        return (self.settings.policy.days + _LIFECYCLE_DELAY_DAYS + interval_days) * DAY_MS

    @property
    def is_full(self) -> bool:
        """Whether the last upload failed for lack of space."""
        if self.is_local:  # A run that cannot store its file records no snapshot.
            ended = (run for run in self.runs if run.state in (RunState.DONE, RunState.FAILED))
            error = next((run.error or "" for run in ended), "")
            return is_error_of(self.location, error) and describes_lack_of_space(error)
        copies = (archive.copies.get(self.location) for archive in self.evidence.archives)
        for copy in filter(None, copies):
            # The error of a copy that was stored comes from a later check, not from its upload.
            if copy.state not in (CopyState.PENDING, CopyState.FAILED):
                return False
            if copy.error is not None:
                return describes_lack_of_space(copy.error)
        return False

    @property
    def is_write_only(self) -> bool:
        """Whether the newest good copy here was stored but could not be read back."""
        copies = (archive.copies.get(self.location) for archive in self.find_verified().values())
        newest = next(copies, None)
        return newest is not None and newest.is_unread

    def find_verified(self, inferred: Iterable[Archive] = ()) -> dict[str, JudgedArchive]:
        """Return the recorded and `inferred` snapshots that have a good copy here, by name.

        For a node's own directory, a good copy anywhere counts.
        """
        evidence = replace(self.evidence, archives=[*self.evidence.archives, *inferred])
        return {
            archive.name: archive
            for archive in evidence.judge_archives()
            if (good := find_good_locations(archive)) and (self.is_local or self.location in good)
        }

    def find_stored_elsewhere(self) -> set[str]:
        """Return the snapshots in a node's backup directory that a destination has undamaged.

        A failed restore test does not protect these local snapshots from deletion, because keeping
        them would fill the disk that the Raft log needs.
        """
        return {
            archive.name
            for archive in self.evidence.judge_stored_bytes()
            if find_good_locations(archive).intersection(self.settings.destinations)
        }

    def list_other_directories(self) -> list[list[str]]:
        """Return the recorded snapshots in the directory of each other member."""
        archives = [each for each in self.evidence.archives if self.location not in each.copies]
        return [
            [archive.name for archive in archives if LOCAL_PREFIX + member in archive.copies]
            for member in sorted(self.members)
        ]


@dataclass(frozen=True, slots=True)
class LocationFacts:
    """Everything that a plan for one location depends on."""

    records: RetentionRecords
    timelines: TimelineCheck
    sizes: Mapping[str, int]  # The listing of the location.
    lost: Collection[str] = ()  # Missing snapshots or former versions, to plan for as if listed.
    ignores_hold: bool = False  # An operator will confirm the plan, and thereby end the hold.

    @property
    def hold_on_snapshots(self) -> RetentionHold | None:
        """The hold under which the policy from before a restore keeps the earlier snapshots."""
        return None if self.ignores_hold else self.records.active_hold

    @property
    def hold_on_segments(self) -> RetentionHold | None:
        """That hold, while its policy may need change segments. After a deploy, see `policy`."""
        hold = self.hold_on_snapshots
        if hold is None or hold.policy is None:
            return hold
        is_needed = self.records.now_ms - hold.policy.changes_days * DAY_MS < hold.restored_ms
        return hold if is_needed and self.records.deployed_ms is None else None

    @property
    def policy(self) -> RetentionPolicy:
        """The policy, with the recovery window from before a deploy if that was longer."""
        policy = self.records.settings.policy
        hold = self.hold_on_snapshots
        if hold is None or hold.policy is None or self.records.deployed_ms is None:
            return policy
        return replace(policy, changes_days=max(policy.changes_days, hold.policy.changes_days))

    def infer_verified(self) -> dict[str, JudgedArchive]:
        """Return the snapshots that count as verified here, including some without a record."""
        records = self.records
        location = records.location
        archives = records.evidence.archives
        damaged = self.timelines.damaged
        intact = {name: size for name, size in self.sizes.items() if name not in damaged}
        # The recovery window may have more snapshots than the cluster keeps records. Without the
        # older ones, no snapshot would be a verified base, and change segments would never expire.
        inferred = [*infer_evicted_records(location, intact, archives, records.runs)]
        if records.deployed_ms is not None:  # An intact manifest must replace the dropped record.
            examined = [each for each in archives if has_verdict(each, location)]
            inferred += infer_records_before(records.deployed_ms, location, intact, examined)
        verified = records.find_verified(inferred)
        # A lost copy may not be marked as missing yet.
        return {name: archive for name, archive in verified.items() if name not in self.lost}


def choose_conservative_time_ms(state_ms: int, clock_ms: int, runs: Sequence[Run]) -> int:
    """Return the earlier of the state machine's time and the wall-clock time.

    Either time may be far ahead, which would make recent backups look expired. The wall clock is
    ignored if it is earlier than the start of the last backup run, which is the first of `runs`.
    """
    is_clock_behind = bool(runs) and is_future_dated(runs[0].started_ms, clock_ms)
    return state_ms if is_clock_behind else min(state_ms, clock_ms)
