"""Value types for the cluster's backup history. This module does no I/O.

The records are stored in the `backups` table, which is replicated but not included in archives. An
archive's manifest is the source of truth; the records only say what was attempted, what the result
was and when each copy was last verified. If they are lost, they can be rebuilt from any
destination.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import field, fields, is_dataclass, replace
from enum import StrEnum
from typing import Any, TypeVar

from ...base.deferred import dataclass
from ...base.quoting import escape_surrogates
from ...base.truth_tests import refuse_ambiguous_truth_test
from ...config.retention_policy import RetentionPolicy
from ...values.value import build_dataclass

# Followed by the name of the node that has the archive in its data directory.
LOCAL_PREFIX = "local@"
# These are the requesters of the runs that a node starts outside the schedule, unasked.
AFTER_RESTORE = "restore"
CONTINUOUS_BACKUP = "continuous backup"
DESTINATION_CHANGE = "destination change"
KEY_CHANGE = "key change"
SELF_REPAIR = "self-repair"
TIMELINE_CHECK = "timeline check"
AUTOMATIC_REQUESTERS = (
    AFTER_RESTORE,
    CONTINUOUS_BACKUP,
    DESTINATION_CHANGE,
    KEY_CHANGE,
    SELF_REPAIR,
    TIMELINE_CHECK,
)
# A field with this key in its metadata is stored only if it is set. An old record, which lacks
# the field, is then written back unchanged.
ADDED_LATER = "added later"

_Archive = TypeVar("_Archive", bound="Archive")


class RunState(StrEnum):
    """The state of a backup run. A new leader abandons the unfinished runs of the previous one."""

    REQUESTED = "requested"  # Requested manually on any node; the leader will start it.
    RUNNING = "running"
    DONE = "done"  # The archive exists. Each of its copies has its own state.
    FAILED = "failed"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True)
class Run:
    """One scheduled or manual backup run. Times are Unix milliseconds.

    A run that ends without an archive is retried as a new attempt with the same `scheduled_ms`.

    Attributes:
        scheduled_ms: When the run was due or, for a manual run, when it was requested.
        started_ms: When the run started.
        node: The name of the node that performs the run.
        member: The member id of that node.
        by_hand: Whether the run was requested manually.
        state: The state of the run.
        ended_ms: When the run ended, or None if it has not.
        archive: The name of the archive that the run created.
        error: Why there is no archive, or what had to be omitted from it.
        reason: The `HeroctlError.reason` of the failure, if there is no archive.
        attempt: The number of the attempt, starting at 1.
        accepts_older: Whether the state may be older than that of the newest backup.
        by: The actor who requested a manual run.
        key_ids: The comma-separated ids of the encryption keys, or "" if they are unknown.
        missing_data: Which hooks could not supply their data for the archive and why, or None.
    """

    scheduled_ms: int
    started_ms: int
    node: str
    member: str
    by_hand: bool = False
    state: RunState = RunState.RUNNING
    ended_ms: int | None = None
    archive: str | None = None
    error: str | None = None
    reason: str | None = None
    attempt: int = 1
    accepts_older: bool = False
    by: str | None = None
    key_ids: str = ""
    missing_data: str | None = field(default=None, metadata={ADDED_LATER: True})

    @property
    def name(self) -> str:
        """The unique name of the run. Names sort chronologically."""
        return f"{self.scheduled_ms:015d}-{self.attempt:04d}"

    @property
    def _is_by_operator(self) -> bool:
        return self.by_hand and self.by not in AUTOMATIC_REQUESTERS


class CopyState(StrEnum):
    """The state of an archive's copy at one destination."""

    PENDING = "pending"  # The node that has the file has yet to upload it.
    UNVERIFIED = "unverified"  # Uploaded, but not verified yet.
    OK = "ok"  # Size and digest were verified; see `is_unread` for the exception.
    FAILED = "failed"  # The upload is no longer retried.
    MISSING = "missing"  # The copy has disappeared from the destination.


@dataclass(frozen=True, slots=True)
class Copy:
    """The copy of an archive at one destination. Times are Unix milliseconds.

    Attributes:
        state: The state of the copy.
        tried_ms: The time of the last attempt.
        verified_ms: When the destination last reported the correct size and digest.
        opened_ms: When the copy was last downloaded, decrypted and checked record by record.
        error: Why the last attempt failed. For an `ok` copy, why its destination could not be read
            at the last check.
        failing_ms: Since when every attempt or check has failed.
    """

    state: CopyState
    tried_ms: int
    verified_ms: int | None = None
    opened_ms: int | None = None
    error: str | None = None
    failing_ms: int | None = None

    @property
    def is_unread(self) -> bool:
        """Whether the destination verified the upload, but the copy cannot be read back.

        This is the strongest confirmation that write-only credentials allow.
        """
        return self.state is CopyState.OK and self.verified_ms is None


@dataclass(frozen=True, slots=True)
class Archive:
    """A backup archive and its copies.

    Attributes:
        name: The object name, which is the same at every destination.
        cluster_id: The id of the cluster that was backed up.
        generation: The generation of that cluster.
        revision: The revision of the state in the archive.
        created_ms: The creation time in Unix milliseconds.
        size_bytes: The size of the archive.
        sha256: The digest of the archive.
        stale: Whether the snapshot was taken without confirmation by a quorum.
        accepts_older: Whether the state may be older than that of the newest backup.
        run: The name of the run that created it, or None if it was discovered in storage.
        copies: The copies by destination.
    """

    name: str
    cluster_id: str
    generation: int
    revision: int
    created_ms: int
    size_bytes: int
    sha256: str
    stale: bool = False
    accepts_older: bool = False
    run: str | None = None
    copies: Mapping[str, Copy] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Pruned:
    """The result of the latest retention pass at one destination.

    Attributes:
        time_ms: The time of the pass in Unix milliseconds.
        deleted: The number of archives that it deleted.
        warning: Why old archives could not be deleted, if any remain.
    """

    time_ms: int
    deleted: int
    warning: str | None = None


@dataclass(frozen=True, slots=True)
class RetentionHold:
    """A hold that keeps older backups from being pruned after disaster recovery.

    After a restore into an empty data directory, the new server.yaml may omit the retention
    settings of the lost cluster. The hold protects the backups taken before that restore.

    Attributes:
        generation: The first generation of the restored cluster.
        revision: The first revision of the restored cluster.
        restored_ms: The time of the restore in Unix milliseconds.
        policy: The retention policy stored in the snapshot. If None, all older backups are kept.
        ended_at: The destinations where an operator has ended the hold.
    """

    generation: int
    revision: int
    restored_ms: int
    policy: RetentionPolicy | None
    ended_at: tuple[str, ...] = ()

    def covers(self, generation: int, revision: int) -> bool:
        """Return whether the hold protects a backup, because it predates the restore.

        Args:
            generation: The generation of the state in the backup.
            revision: The revision of the state in the backup.
        """
        return generation < self.generation or revision < self.revision


@dataclass(frozen=True, slots=True)
class UploadedChanges:
    """The range of changes that continuous backup has uploaded to one destination.

    Attributes:
        after: The revision that precedes the range. The changes can be replayed on a snapshot of
            this revision or a later one.
        revision: The last uploaded revision.
        time_ms: The state's time at `revision`, in Unix milliseconds.
        rows_print: The fingerprint of the state at `revision`, or "" if it is unknown.
        segment_count: The number of change segments written since the snapshot `counted_from`.
            Comparisons ignore both fields, so a change to them alone causes no write.
        counted_from: The revision of the snapshot at which `segment_count` starts.
    """

    after: int
    revision: int
    time_ms: int
    rows_print: str = ""
    segment_count: int = field(default=0, compare=False)
    counted_from: int = field(default=0, compare=False)


class Verdict(StrEnum):
    """The result of a restore test."""

    PASSED = "passed"
    FAILED = "failed"  # The backup is bad.
    ERROR = "error"  # The test did not finish, so the quality of the backup is unknown.
    CANNOT_TEST = "cannot_test"


@dataclass(frozen=True, slots=True)
class Check:
    """One check that a restore test ran on the restored state.

    Attributes:
        name: What was checked.
        passed: Whether the check passed.
        told: A description of the result.
    """

    name: str
    passed: bool
    told: str

    def __bool__(self) -> bool:
        if not self.passed:
            refuse_ambiguous_truth_test(self, "the check failed", "`.passed`")
        return True


@dataclass(frozen=True, slots=True)
class RestoreTest:
    """The record of a finished restore test. Times are Unix milliseconds.

    Attributes:
        started_ms: When the test started.
        ended_ms: When the test ended.
        verdict: The result of the test.
        archive: The name of the restored archive.
        sha256: The digest of that archive.
        error: What went wrong, or None.
        scheduled_ms: When the test was due, or None for a manual test.
        by: The actor who requested a manual test.
        node: The node that coordinated the test.
        destination: The destination from which the archive was read.
        target: Where the archive was restored.
        checks: The checks that were run on the restored state.
        seconds: The duration of each phase. The sum is the recovery time, from the first downloaded
            byte to the first acknowledged write.
    """

    started_ms: int
    ended_ms: int
    verdict: Verdict
    archive: str | None = None
    sha256: str | None = None
    error: str | None = None
    scheduled_ms: int | None = None
    by: str | None = None
    node: str = ""
    destination: str | None = None
    target: str | None = None
    checks: tuple[Check, ...] = ()
    seconds: Mapping[str, float] = field(default_factory=dict)

    def __bool__(self) -> bool:
        if self.verdict != Verdict.PASSED:
            refuse_ambiguous_truth_test(self, "the restore test did not pass", "`.verdict`")
        return True

    @property
    def name(self) -> str:
        """The unique name of the test. Names sort chronologically."""
        return self.name_of(self.started_ms)

    @staticmethod
    def name_of(started_ms: int) -> str:
        return f"{started_ms:015d}"


def replace_archive_copy(location: str, copy: Copy, archive: Archive | None) -> Archive | None:
    """Return `archive` with its copy at `location` replaced, or None if `archive` is None."""
    return None if archive is None else replace(archive, copies={**archive.copies, location: copy})


def list_active_locations(destinations: Iterable[str], nodes: Iterable[str]) -> frozenset[str]:
    """Return the storage locations that may currently hold copies of backups.

    These are the configured `destinations` and the data directories of the member `nodes`.
    """
    return frozenset({*destinations, *(LOCAL_PREFIX + node for node in nodes)})


def filter_copies(archives: Iterable[_Archive], locations: Container[str]) -> Iterator[_Archive]:
    """Yield each archive with only its copies at `locations`.

    Copies elsewhere, such as at a renamed destination, are omitted because their state is stale.
    """
    for archive in archives:
        copies = {name: copy for name, copy in archive.copies.items() if name in locations}
        yield replace(archive, copies=copies)


def to_json(value: object) -> Any:
    """Convert a record to the JSON form in which it is stored and served."""
    if isinstance(value, StrEnum):
        return str(value)
    if isinstance(value, str):  # An error may quote a path that is not UTF-8.
        return escape_surrogates(value)
    if is_dataclass(value):
        return {
            spec.name: to_json(item)
            for spec in fields(value)
            if (item := getattr(value, spec.name)) != spec.default
            or ADDED_LATER not in spec.metadata
        }
    if isinstance(value, Mapping):
        return {key: to_json(item) for key, item in value.items()}
    if isinstance(value, tuple):
        return [to_json(item) for item in value]
    return value


def parse_run(record: Mapping[str, Any]) -> Run:
    """Parse a stored backup run. Raise KeyError, TypeError or ValueError if it is malformed."""
    return build_dataclass(Run, {**record, "state": RunState(record["state"])})


def parse_archive(record: Mapping[str, Any]) -> Archive:
    """Parse a stored archive record. Raise KeyError, TypeError or ValueError if malformed."""
    copies = {
        destination: build_dataclass(Copy, {**copy, "state": CopyState(copy["state"])})
        for destination, copy in record["copies"].items()
    }
    return build_dataclass(Archive, {**record, "copies": copies})


def parse_prune_result(record: Mapping[str, Any]) -> Pruned:
    """Parse a stored retention result. Raise KeyError, TypeError or ValueError if malformed."""
    return build_dataclass(Pruned, record)


def parse_retention_hold(record: Mapping[str, Any]) -> RetentionHold:
    policy = None if record["policy"] is None else RetentionPolicy.parse(record["policy"])
    ended_at = tuple(record["ended_at"])
    return build_dataclass(RetentionHold, {**record, "policy": policy, "ended_at": ended_at})


def parse_restore_test(record: Mapping[str, Any]) -> RestoreTest:
    """Parse a stored restore test. Raise KeyError, TypeError or ValueError if it is malformed."""
    checks = tuple(build_dataclass(Check, check) for check in record.get("checks", ()))
    return build_dataclass(
        RestoreTest, {**record, "verdict": Verdict(record["verdict"]), "checks": checks}
    )
