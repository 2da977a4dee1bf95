"""Decide what is reported as protected: a copy counts only while the last check confirms it.

The status, `backup status`, `snapshot list`, the metrics and the console all rely on
`confirm_archives`. Whatever acts on the backups, such as retention or a flush, uses `safety.py`
instead, because an unreadable copy may be intact, and an outage must delete or replace nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from ...base.deferred import dataclass
from ...config.model import Storage
from ...services.backup_records.backup_records import Copy, CopyState, Pruned
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.copy_states import ConfirmedArchive
from ...services.backup_records.failed_checks import FailedCheck, find_failed_checks, remove_mark
from .lag import LagSummary, compute_recovery_point
from .recovery_point import RecoveryPoint
from .restore_test_history import is_write_only
from .safety import BackupEvidence, Safety, derive_safety, read_evidence


@dataclass(frozen=True, slots=True)
class Protection:
    """What the cluster reports about a restore.

    Attributes:
        safety: What a restore would deliver if every destination could be read.
        recovery_point: The recovery point from the confirmed copies. It is None if it is unknown,
            because the only candidates cannot be read.
        metric_point: The value for the metric. An absent metric would resolve users' alert rules,
            so a destination counts here until `copy_failed` fires, and then provides nothing.
        lag: How far each destination is behind, or None without continuous backup.
    """

    safety: Safety
    recovery_point: RecoveryPoint | None
    metric_point: RecoveryPoint
    lag: LagSummary | None


def confirm_archives(
    evidence: BackupEvidence, failures: Mapping[str, FailedCheck]
) -> list[ConfirmedArchive]:
    """Return the snapshots, in which a copy is `ok` only without a finding or a failed check."""

    def confirm(location: str, copy: Copy) -> Copy:
        if copy.state is CopyState.OK and location in failures:
            return replace(copy, state=CopyState.UNVERIFIED, error=failures[location].error)
        return remove_mark(copy)

    confirmed = (
        replace(archive, copies={name: confirm(name, c) for name, c in archive.copies.items()})
        for archive in evidence.judge_archives()
    )
    return [*map(ConfirmedArchive, confirmed)]


def read_confirmed_archives(backups: Backups) -> list[ConfirmedArchive]:
    """Return the recorded snapshots as every report shows them, newest first."""
    evidence = read_evidence(backups, generation=0)  # Any generation will do.
    return confirm_archives(evidence, find_failed_checks(evidence.archives))


def mark_unknown_copies(
    archives: Sequence[ConfirmedArchive], destinations: Iterable[str], pruned: Mapping[str, Pruned]
) -> list[ConfirmedArchive]:
    """Give the snapshots from before a restore an unverified copy at each unlisted destination.

    A restored cluster learns of those snapshots only from listings. If a destination is write-only
    or has been down since, a missing record does not show that it has no copy.
    """
    found = {name for archive in archives if archive.run is None for name in archive.copies}
    # Retention begins with a listing, and ends with a warning if that is denied unexpectedly.
    listed = {name for name, result in pruned.items() if result.warning is None}
    listed -= {name for name in listed if is_write_only(name, archives)}
    unlisted = [name for name in destinations if name not in found | listed]
    unknown = dict.fromkeys(unlisted, Copy(CopyState.UNVERIFIED, 0))
    return [
        archive if archive.run else replace(archive, copies={**archive.copies, **unknown})
        for archive in archives
    ]


def derive_protection(
    evidence: BackupEvidence, storages: Sequence[Storage], uploads: LagSummary | None, now_ms: int
) -> Protection:
    """Return what to report. `uploads` is the progress of continuous backup, if it is on."""
    safety = derive_safety(evidence, storages, uploads, now_ms)

    def exclude_from_lag(failures: Mapping[str, FailedCheck]) -> LagSummary | None:
        return safety.lag and replace(safety.lag, _unreadable=frozenset(failures))

    def compute_point(failures: Mapping[str, FailedCheck]) -> RecoveryPoint:
        if not failures or safety.recovery_point.seconds is None:
            return safety.recovery_point
        point = compute_recovery_point(
            exclude_from_lag(failures),
            confirm_archives(evidence, failures),
            [storage.name for storage in storages],
            [storage.name for storage in storages if storage.offsite],
            now_ms,
            evidence.find_conditions(storages),
        )
        return replace(point, is_lowered=point.is_lowered or safety.recovery_point.is_lowered)

    failed = find_failed_checks(evidence.archives)
    lasting = {name: check for name, check in failed.items() if check.is_lasting(now_ms)}
    confirmed = compute_point(failed)
    is_known = confirmed.seconds is not None or safety.recovery_point.seconds is None
    lag = exclude_from_lag(failed)
    return Protection(
        safety,
        confirmed if is_known else None,
        compute_point(lasting),
        lag and replace(lag, is_known=is_known),
    )
