"""Decide what the cluster may promise about a restore, from its uploads and its own evidence.

Upload records say what was stored. Verification and restore tests say what of it is unusable.
`derive_safety` combines the two, and `protection.py` reports as much of it as can be read.
Only the functions that take `Backups` read anything.

A bad change segment lowers the recovery point to the revision before it, and a bad snapshot to the
previous one. If a restore test fails with intact objects, it falls back to the tested snapshot if
only the replay failed, and otherwise to the previous one at every destination.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import field, replace
from typing import Final

from ...base.clock import DAY_MS
from ...base.deferred import dataclass
from ...config.model import Backup, Storage
from ...raft.interface import RaftStatus
from ...services.backup_records.backup_records import Archive, CopyState, RestoreTest, Verdict
from ...services.backup_records.backup_store import Backups, list_damage
from ...services.backup_records.copy_states import JudgedArchive, find_good_locations
from ...services.backup_records.damage import Damage, DamageFinding
from ..naming.names import strip_digest
from .lag import DestinationLag, LagSummary, compute_recovery_point
from .recovery_point import RecoveryPoint, find_restore_conditions

# If one of these checks of a restore test fails, the test records the objects at fault.
COPY_CHECK: Final = "copy"
CHANGES_CHECK: Final = "changes"
REPLAY_CHECK: Final = "replay"  # The segments are intact, but they could not all be applied.


@dataclass(frozen=True, slots=True)
class BackupEvidence:
    """What the cluster knows about its stored backups. Lists are newest first.

    Attributes:
        generation: The cluster's current generation.
        archives: The recorded snapshots, with the state in which their uploads ended.
        damage: The damage records, by destination.
        tests: The finished restore tests.
        has_service_data: Whether this node has a `SnapshotHooks`.
    """

    generation: int
    archives: Sequence[Archive]
    damage: Mapping[str, Damage] = field(default_factory=dict)
    tests: Sequence[RestoreTest] = ()
    has_service_data: bool = False

    def find_conditions(self, storages: Sequence[Storage]) -> dict[str, str]:
        """Return, by destination, what the recovery point has to assume."""
        return find_restore_conditions(
            storages, self.archives, has_service_data=self.has_service_data
        )

    def list_findings(self, destination: str) -> list[DamageFinding]:
        """Return everything that speaks against a restore from a destination."""
        missing = (
            replace(_build_doubt(archive, copy.tried_ms), found_by="listing", is_missing=True)
            for archive in self.archives
            if (copy := archive.copies.get(destination)) and copy.state is CopyState.MISSING
        )
        recorded = self.damage.get(destination, Damage()).findings
        return [*recorded, *missing, *self.explain_failed_tests(destination)]

    def explain_failed_tests(self, destination: str) -> Iterator[DamageFinding]:
        """Yield what is in doubt after the restore tests that failed with intact objects."""
        passed: set[tuple[str, str | None]] = set()
        for test in self.tests:
            # A rewrap gives a snapshot another digest, but it would fail in the same way.
            if not (tested := strip_digest(test.archive or "")):
                continue
            if test.verdict is Verdict.PASSED:
                passed |= {(tested, None), (tested, test.destination)}
            failed = {check.name for check in test.checks if not check.passed}
            if not (failed := failed - {COPY_CHECK, CHANGES_CHECK}):
                continue
            for archive in (each for each in self.archives if each.name.startswith(tested)):
                doubt = _build_doubt(archive, test.ended_ms)
                base = archive.revision
                # Every destination has the same snapshot, so it would fail in the same way there.
                if failed != {REPLAY_CHECK} and (tested, None) not in passed:
                    yield doubt
                elif test.destination == destination and (tested, destination) not in passed:
                    yield replace(doubt, kind="segment", name=None, after=base, revision=base + 1)

    def judge_archives(self) -> list[JudgedArchive]:
        """Return the snapshots, in which no copy that a finding speaks against counts as good."""
        locations = {name for archive in self.archives for name in archive.copies}
        findings = {name: found for name in locations if (found := self.list_findings(name))}
        judged = (_judge_copies(item, findings) if findings else item for item in self.archives)
        return [*map(JudgedArchive, judged)]

    def judge_stored_bytes(self) -> list[JudgedArchive]:
        """Return the snapshots, in which a copy is good if intact, whatever a test has found."""
        return replace(self, tests=()).judge_archives()

    def lower_lags(self, lags: Iterable[DestinationLag], now_ms: int) -> list[DestinationLag]:
        """Return the lags without the uploaded changes that known damage makes unrestorable."""
        archives = self.judge_archives()
        return [_lower_lag(lag, self, archives, now_ms) for lag in lags]

    def list_open_findings(self, destination: str) -> list[DamageFinding]:
        """Return the recorded findings at a destination that no newer snapshot has resolved."""
        newest = _find_base(self.judge_archives(), destination, self.generation)
        return [
            finding
            for finding in self.damage.get(destination, Damage()).findings
            if newest is None
            or (finding.generation, finding.revision) > (newest.generation, newest.revision)
            # Snapshots are dated in whole seconds.
            or (finding.lost_until is None and newest.created_ms // 1000 < finding.found_ms // 1000)
        ]


def read_evidence(backups: Backups, generation: int) -> BackupEvidence:
    """Return the evidence in this node's copy of the backup records."""
    return BackupEvidence(
        generation, backups.archives(), list_damage(backups), backups.restore_tests()
    )


def read_judged_archives(backups: Backups) -> list[JudgedArchive]:
    """Return the recorded snapshots, in which no copy that is known to be bad counts as good."""
    return read_evidence(backups, generation=0).judge_archives()  # Any generation will do.


@dataclass(frozen=True, slots=True)
class Safety:
    """What a restore would deliver now.

    Attributes:
        recovery_point: The data that would be lost with the site.
        lag: How far each destination is behind, or None without continuous backup.
        revisions: The revision that a restore from each destination reaches at least, or 0.
        lowered: The destinations that can restore less than was uploaded to them.
    """

    recovery_point: RecoveryPoint
    lag: LagSummary | None
    revisions: Mapping[str, int]
    lowered: Collection[str]


def derive_safety(
    evidence: BackupEvidence, storages: Sequence[Storage], uploads: LagSummary | None, now_ms: int
) -> Safety:
    """Return the recovery point that the uploads provide, once the evidence is taken into account.

    `uploads` is the progress of continuous backup, or None if it is off.
    """
    archives = evidence.judge_archives()
    names = [storage.name for storage in storages]
    offsite = [storage.name for storage in storages if storage.offsite]
    conditions = evidence.find_conditions(storages)
    bases = {name: _find_base(archives, name) for name in names}
    revisions = {name: base.revision if base else 0 for name, base in bases.items()}
    lowered: set[str] = set()
    summary = None
    if uploads is not None:
        lags = evidence.lower_lags(uploads.exposures, uploads.now_ms)
        summary = replace(uploads, exposures=tuple(lags), conditions=conditions)
        revisions |= {lag.destination: lag.sent_revision for lag in lags if lag.sent_revision}
        lowered |= {lag.destination for lag in lags if lag.is_lowered}
    lowered |= {
        name
        for name in names
        for finding in evidence.list_findings(name)
        if finding.kind == "snapshot" and finding.revision > revisions[name]
    }
    point = compute_recovery_point(summary, archives, names, offsite, now_ms, conditions)
    if lowered and lowered >= {*(offsite or names)}:
        point = replace(point, is_lowered=True)
    return Safety(point, summary, revisions, lowered)


def may_have_unrecorded_backups(
    raft: RaftStatus, revision: int, block: Backup, *, has_failed: bool
) -> bool:
    """Return whether backups may exist although this node, at `revision`, has a record of none.

    Archives contain no backup records, so a restored cluster starts without any. A new cluster
    learns about its destinations from its first backup, unless that `has_failed`.
    """
    has_state = bool(raft.lineage) and (revision > 0 or raft.role == "leader")
    if not has_state or raft.fencing != "serving":
        return True
    is_restored = len(raft.lineage) > 1
    is_backup_expected = block.enabled and not has_failed
    return bool(block.storage) and (is_restored or is_backup_expected)


def _lower_lag(
    lag: DestinationLag, evidence: BackupEvidence, archives: list[JudgedArchive], now_ms: int
) -> DestinationLag:
    """Return the lag up to the first finding after the destination's newest intact snapshot.

    The time of the first lost change is not recorded, so the time of that snapshot stands for it.
    """
    base = _find_base(archives, lag.destination, evidence.generation)
    start = base.revision if base else 0
    ends = (
        _find_reach(start, finding, lag, evidence, now_ms) if base else 0
        for finding in evidence.list_findings(lag.destination)
        if finding.generation == evidence.generation and finding.revision > start
    )
    revision = min(ends, default=lag.sent_revision)
    if revision >= lag.sent_revision:
        return lag
    since_ms = base.created_ms if base else min((a.created_ms for a in archives), default=0)
    return replace(
        lag,
        # Whatever the clocks say, this lag is never zero.
        waiting_since_ms=min(since_ms, lag.waiting_since_ms or since_ms, now_ms - 1000),
        sent_revision=revision,
        sent_ms=since_ms if base else 0,
        problem=lag.problem or f"what is stored after revision {revision} cannot be restored",
        is_lowered=True,
    )


def _find_reach(
    start: int, finding: DamageFinding, lag: DestinationLag, evidence: BackupEvidence, now_ms: int
) -> int:
    """Return the revision that a restore from the snapshot at `start` reaches despite `finding`."""
    if finding.kind == "segment":
        return max(start, finding.after)
    # A restore skips a damaged snapshot, but not an intact one that failed a restore test.
    is_skipped = finding not in evidence.explain_failed_tests(lag.destination)
    # After a day, retention may have deleted the segments that lead up to the snapshot.
    is_recent = any(
        archive.name == finding.name and abs(now_ms - archive.created_ms) < DAY_MS
        for archive in evidence.archives
    )
    if is_skipped and is_recent and lag.uploaded and lag.uploaded.after <= start:
        return max(start, lag.uploaded.revision)
    return start


def _find_base(
    archives: Iterable[JudgedArchive], destination: str, generation: int | None = None
) -> Archive | None:
    """Return the newest snapshot with a good copy at a destination, of one generation or any."""
    good = (
        archive
        for archive in archives
        if generation in (None, archive.generation) and destination in find_good_locations(archive)
    )
    return max(good, key=lambda archive: (archive.generation, archive.revision), default=None)


def _build_doubt(archive: Archive, found_ms: int = 0) -> DamageFinding:
    """Return the finding that a recorded snapshot cannot be restored."""
    extent = archive.generation, archive.revision - 1, archive.revision
    return DamageFinding("snapshot", archive.name, *extent, found_ms, "restore test")


def _judge_copies(archive: Archive, findings: Mapping[str, Sequence[DamageFinding]]) -> Archive:
    copies = dict(archive.copies)
    doubt = _build_doubt(archive)
    for name, copy in archive.copies.items():
        finding = next((known for known in findings.get(name, ()) if known.includes(doubt)), None)
        if finding is not None and copy.state in (CopyState.OK, CopyState.UNVERIFIED):
            state = CopyState.MISSING if finding.is_missing else CopyState.FAILED
            copies[name] = replace(copy, state=state, error=finding.describe())
    return replace(archive, copies=copies)
