"""Check one destination for `heroctl backup doctor`. node/doctor/ has the other checks.

Each destination is exercised with a probe object, which is deleted afterward. Bucket policies,
lifecycle rules and proxy settings are not interpreted, because they vary too much.
"""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ..base.clock import DAY_MS, Clock, is_future_dated, rfc3339
from ..base.files.disk_usage import is_nearly_full
from ..base.files.os_errors import wrap_os_errors
from ..base.formatting import format_age, format_count, format_size
from ..base.mapped_buffer import MappedBuffer
from ..base.schedule import Schedule
from ..base.user import find_temp_dir
from ..config.model import Backup, Config
from ..config.retention_policy import RetentionPolicy
from ..config.s3_providers import build_lifecycle_rule
from ..errors import HeroctlError, PermissionMissing, StorageDenied, StorageError, _BucketFault
from .inventory.destination_contents import predict_3_2_1_shortfalls
from .inventory.former_keys import find_former_key_uses
from .naming.names import VERSION_SEPARATOR, ArchiveName, parse_archive_name
from .naming.object_metadata import KEY_IDS
from .storage.base import TRANSFER_CHUNK_BYTES, BackupStorage
from .storage.digest import fetch_digest
from .storage.factory import CLAIMS
from .storage.s3 import S3Storage
from .storage.write_only import advise_declaration

if TYPE_CHECKING:
    from ..responses.backups import DiagnosisJson

PROBE: Final = "heroctl-probe-"
PROBE_BYTES: Final = 1 << 20
_SKEW_MAX_MS: Final = 60_000  # S3 rejects signatures that are 15 minutes off.
_SAMPLED_RUNS: Final = 400  # This is enough to estimate the number of runs per month.
_SPOOL_COPIES: Final = 3  # One copy is written, one is read back, and one allows for growth.


class Level(StrEnum):
    """The severity of a backup doctor finding.

    Attributes:
        OK: The check passed.
        WARN: Backups work, but something should be fixed.
        FAIL: Backups are not being made or cannot be used.
    """

    OK = "ok"
    WARN = "warn"
    FAIL = "fail"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one backup doctor check.

    Attributes:
        level: The severity of the result.
        subject: The item that was checked, such as a destination's name or "key".
        text: A description of the result.
        action: The recommended next step, or "" if there is none.
    """

    level: Level
    subject: str
    text: str
    action: str = ""
    _transfers_work: bool = field(default=False, kw_only=True, repr=False, compare=False)
    _fault: _BucketFault | None = field(default=None, kw_only=True, repr=False, compare=False)

    def to_json(self) -> DiagnosisJson:
        """Serialize the finding for the API and the command line."""
        return {
            "level": self.level.value,
            "subject": self.subject,
            "text": self.text,
            "action": self.action,
        }


def ok_finding(subject: str, text: str) -> Finding:
    return Finding(Level.OK, subject, text)


def finding_from_error(subject: str, error: HeroctlError, level: Level = Level.FAIL) -> Finding:
    return Finding(
        level, subject, error._describe_at(subject), error.hint or "", _fault=error._fault
    )


def check_destination(
    storage: BackupStorage,
    key_ids: Iterable[str],
    clock: Clock,
    is_ours: Callable[[ArchiveName], bool] = lambda _: True,
    versions_rule: str = "",
    *,
    is_write_only: bool = False,
) -> list[Finding]:
    """Test list, put, head, get and delete at a destination with a 1 MiB probe object.

    A denied upload or download fails the check. Any other missing permission is a warning.

    Args:
        storage: The destination.
        key_ids: The ids of the configured backup keys.
        clock: The clock to compare with the destination's.
        is_ours: Whether a snapshot belongs to this cluster. Other clusters may share the location.
        versions_rule: The advice to give if the destination keeps versions of deleted objects.
        is_write_only: Whether the destination is declared write-only, so that it may deny reads.
    """
    destination = storage.name
    name = PROBE + secrets.token_hex(8)
    data = _generate_probe()
    findings: list[Finding] = []
    try:
        # List first, so that connection setup does not distort the bandwidth measurement.
        try:
            findings += _check_newest_snapshot_has_known_key(
                storage, set(key_ids), clock.time_ms(), is_ours
            )
        except StorageDenied as error:
            findings.append(finding_from_error(destination, error, Level.WARN))
        put_s = _upload_probe_object(storage, name, data)
        try:
            findings += _check_probe_object_is_listed(storage, name)
            findings += _check_probe_object_downloads_intact(
                storage, name, data, put_s, clock, versions_rule
            )
        except StorageDenied as error:
            level = Level.WARN if is_write_only else Level.FAIL
            findings.append(finding_from_error(destination, error, level))
            if isinstance(error, PermissionMissing) and not is_write_only:
                action = advise_declaration(error)
                findings[-1] = replace(findings[-1], action=action, _fault="denied_read")
        finally:
            findings += delete_probe(storage, name)
    except HeroctlError as error:
        findings.append(finding_from_error(destination, error))
    # List, get and delete are all denied.
    if all(finding.level is Level.WARN for finding in findings):
        return [_build_write_only_finding(destination, name)]
    return findings


def advise_expiring_versions(storage: BackupStorage, prefix: str, config: Config) -> str:
    """Return the advice for a versioned bucket, which ends with a lifecycle configuration.

    Raises:
        StorageDenied: The destination's settings are not valid.
    """
    sign_prefix = prefix + CLAIMS if config.cluster.recover else None
    is_for_b2 = isinstance(storage, S3Storage) and storage.is_at_backblaze()
    days = config.backup.retention_days
    rule = build_lifecycle_rule(prefix, days, sign_prefix, is_for_b2=is_for_b2)
    return (
        "they use space until a lifecycle rule expires them; applying a lifecycle configuration "
        f"replaces the bucket's existing rules, so add those to this example: {rule}"
    )


def _build_write_only_finding(destination: str, name: str) -> Finding:
    text = (
        "write-only: uploads work and nothing else is allowed, so a compromised node cannot "
        "delete backups if versioning or object lock is on, but restore tests cannot use this "
        "destination"
    )
    action = f"add a lifecycle rule that deletes old backups and the probe object {name}"
    return Finding(Level.OK, destination, text, action)


def _generate_probe() -> memoryview:
    probe = MappedBuffer(PROBE_BYTES)
    while probe.size_bytes < PROBE_BYTES:
        probe.write(os.urandom(TRANSFER_CHUNK_BYTES))
    return probe.get_view()


def _upload_probe_object(storage: BackupStorage, name: str, data: memoryview) -> float:
    """Upload the probe object and return the elapsed seconds."""
    with (
        wrap_os_errors(find_temp_dir()),
        tempfile.NamedTemporaryFile(prefix="heroctl-") as file,
    ):
        file.write(data)
        file.flush()
        started_s = time.monotonic()
        storage.put(name, Path(file.name), {"heroctl": "probe"})
        return time.monotonic() - started_s


def _check_probe_object_is_listed(storage: BackupStorage, name: str) -> list[Finding]:
    """Report a probe that is missing from the listing. A denied listing is reported elsewhere."""
    try:
        if _is_object_listed(storage, name):
            return []
    except StorageDenied:
        return []
    text = (
        "stored objects do not appear in listings, so restore and retention would find no backups"
    )
    return [Finding(Level.FAIL, storage.name, text, "correct this destination's prefix")]


def _check_probe_object_downloads_intact(
    storage: BackupStorage,
    name: str,
    data: memoryview,
    put_s: float,
    clock: Clock,
    versions_rule: str,
) -> list[Finding]:
    """Download the probe, and report throughput, clock skew, versioning and object locks."""
    destination = storage.name
    head = storage.head(name)
    now_ms = clock.time_ms()
    has_versions = head.version is not None or storage.has_versions()
    started_s = time.monotonic()
    digest = fetch_digest(storage, name)
    get_s = time.monotonic() - started_s
    if digest != sha256(data).hexdigest() or head.metadata.get("heroctl") != "probe":
        message = "the downloaded object differs from the uploaded one"
        return [
            Finding(Level.FAIL, destination, message, "do not use this destination for backups")
        ]
    rates = [PROBE_BYTES / 1e6 / max(spent_s, 1e-6) for spent_s in (put_s, get_s)]
    text = "uploads and downloads work: {:.1f} MB/s up, {:.1f} MB/s down".format(*rates)
    findings = [Finding(Level.OK, destination, text, _transfers_work=True)]
    ahead_ms = now_ms - head.modified_ms
    if abs(ahead_ms) > _SKEW_MAX_MS:
        side = "ahead of" if ahead_ms > 0 else "behind"
        text = f"this machine's clock is {abs(ahead_ms) / 1000:.0f} s {side} the destination's"
        findings.append(
            Finding(Level.WARN, destination, text, "set the clock: timedatectl set-ntp true")
        )
    if has_versions is not None:
        text = (
            "versioning is on: deleted and replaced objects are kept"
            if has_versions
            else "versioning is off: deleted and replaced objects are not kept"
        )
        findings.append(Finding(Level.OK, destination, text, versions_rule if has_versions else ""))
    if head.locked_until_ms is not None:
        until = rfc3339(head.locked_until_ms)
        findings.append(
            ok_finding(destination, f"objects are locked; the probe object is locked until {until}")
        )
    elif head.version and (can_read := storage.can_read_locks(name)) is not True:
        findings.append(
            _build_unreadable_object_locks_finding(destination, is_known=can_read is not None)
        )
    return findings


def _build_unreadable_object_locks_finding(destination: str, *, is_known: bool) -> Finding:
    """Return a warning that the credentials cannot read object locks.

    Without that information, retention could hide a locked object behind a delete marker.
    """
    permissions = ["s3:GetObjectRetention", "s3:GetObjectLegalHold"]
    text = (
        "retention deletes nothing: the bucket uses object locks, and this access key cannot "
        "read them"
    )
    if not is_known:
        permissions.insert(0, "s3:GetBucketObjectLockConfiguration")
        text = "retention may hide locked objects: this access key cannot check for object locks"
    return Finding(
        Level.WARN, destination, text, f"allow {', '.join(permissions)} for this access key"
    )


def _check_newest_snapshot_has_known_key(
    storage: BackupStorage, key_ids: set[str], now_ms: int, is_ours: Callable[[ArchiveName], bool]
) -> list[Finding]:
    """Report the number of snapshots, and warn if no configured key decrypts the newest.

    Snapshots dated in the future by a wrong clock are ignored, unless there are no others.
    """
    destination = storage.name
    names = [listed.name for listed in storage.list()]
    named = [(parsed, name) for name in names if (parsed := parse_archive_name(name))]
    archives = [(parsed.created_ms, name) for parsed, name in named if is_ours(parsed)]
    others = len(named) - len(archives)
    others_text = f", and {format_count(others, 'backup')} of other clusters" if others else ""
    if not archives:
        return [ok_finding(destination, f"listing works; there are no backups yet{others_text}")]
    present = [archive for archive in archives if not is_future_dated(archive[0], now_ms)]
    created_ms, newest = max(present or archives)
    needed = storage.head(newest).metadata.get(KEY_IDS, "")
    count = format_count(len(archives), "backup")
    text = f"listing works: {count}, the newest from {rfc3339(created_ms)}"
    text += others_text
    findings = [ok_finding(destination, text)]
    if needed and not key_ids & set(needed.split(",")):
        text = f"the newest backup needs key {needed.replace(',', ' or ')}, which is not configured"
        findings.append(
            Finding(Level.WARN, destination, text, "make sure that you have that key for a restore")
        )
    return findings


def delete_probe(storage: BackupStorage, name: str) -> list[Finding]:
    """Delete the probe object, and warn if deletion is denied.

    Append-only credentials may be deliberate, but then only the store itself can prune backups.
    """
    version = None
    with suppress(StorageError):
        version = storage.head(name).version
    try:
        storage.delete(name)
    except StorageDenied as error:
        text = (
            f"{finding_from_error(storage.name, error).text}: old backups and the probe object "
            f"{name} cannot "
            "be deleted"
        )
        action = "allow deletion, or add a lifecycle rule that deletes old backups"
        return [Finding(Level.WARN, storage.name, text, action)]
    if version is not None:
        # If this is locked or denied, the bucket's lifecycle rules remove it.
        with suppress(StorageError):
            storage.delete(name + VERSION_SEPARATOR + version)
    return [ok_finding(storage.name, "objects can be deleted")]


def check_schedule(backup: Backup, now_ms: int, next_ms: int | None = None) -> list[Finding]:
    """Report the schedule, the retention period, and whether the 3-2-1 rule can be met.

    `next_ms` is the start of the next run according to a running node. Without it, the jitter is
    unknown.
    """
    schedule = Schedule(backup.schedule, backup.timezone)
    if backup.enabled:
        next_run = rfc3339(next_ms or next(schedule.iter_due_after(now_ms)))
        jitter_text = (
            f", or up to {format_age(backup.jitter_s)} later"
            if backup.jitter_s and not next_ms
            else ""
        )
        findings = [
            ok_finding("schedule", f"{schedule.describe()}, next at {next_run}{jitter_text}")
        ]
    else:
        off = "automatic backups are off: no scheduled backups are made"
        level = Level.FAIL if next_ms else Level.WARN  # A file may be checked before it is used.
        findings = [Finding(level, "schedule", off, "set backup.enabled: true")]
    gap_ms = schedule.estimate_longest_gap_ms()
    kept_days = RetentionPolicy.from_config(backup).days
    text = f"{kept_days} days, with up to {format_age(gap_ms // 1000)} between two backups"
    if kept_days * DAY_MS < 2 * gap_ms:
        action = "keep backups for at least two runs: raise backup.retention_days"
        findings.append(Finding(Level.WARN, "retention", text, action))
    else:
        findings.append(ok_finding("retention", text))
    if shortfalls := predict_3_2_1_shortfalls(backup.storage):
        text = f"the 3-2-1 rule cannot be met: {', '.join(shortfalls)}"
        action = "add a destination to backup.storage; set offsite: true on those at another site"
        findings.append(Finding(Level.WARN, "3-2-1", text, action))
    return findings


def check_space(directory: Path, backup: Backup, destinations: Sequence[Finding] = ()) -> Finding:
    """Check whether the data directory's disk has room for the backups that are kept there.

    `destinations` has their findings. If one is readable, the node makes room by itself.
    """
    disk = shutil.disk_usage(directory)
    free = disk.free
    sizes = [path.stat().st_size for path in (directory / "backups").glob("heroctl-*.tar.gz")]
    newest = max(sizes, default=0)
    first_ms, *_, last_ms = islice(Schedule(backup.schedule).iter_due_after(0), _SAMPLED_RUNS + 1)
    kept_ms = RetentionPolicy.from_config(backup).days * DAY_MS
    kept = max(kept_ms * _SAMPLED_RUNS // (last_ms - first_ms), backup.keep_at_least)
    needed = newest * (max(kept - len(sizes), 0) + _SPOOL_COPIES)
    text = f"{format_size(free)} free in {directory}, backups will take {format_size(needed)} more"
    level = Level.FAIL if free <= newest * _SPOOL_COPIES else Level.WARN
    if not is_nearly_full(free, disk.total):
        if free >= needed:
            return ok_finding("disk", text)
        can_make_room = any(each._transfers_work for each in destinations)
        if can_make_room and level is Level.WARN:
            return ok_finding("disk", f"{text}, so the oldest local copies will be deleted early")
    return Finding(level, "disk", text, "free up disk space, or lower backup.retention_days")


def check_keys(
    own: Sequence[str], elsewhere: Sequence[str], copied: Mapping[str, str] | None
) -> list[Finding]:
    """Report whether a backup key is configured and has a copy outside the cluster.

    Args:
        own: The ids of this node's keys. The first encrypts new backups.
        elsewhere: The ids of the recipients, whose private keys are kept elsewhere.
        copied: When a copy of each key was confirmed, or None if the cluster was not asked.
    """
    findings = [
        ok_finding("key", f"{key_id} is kept elsewhere and can also decrypt backups")
        for key_id in elsewhere
    ]
    if not own:
        if not elsewhere:
            action = "heroctl key generate FILE, then backup.encryption_key_file: FILE"
            text = "no cluster key is configured, so no backups are made"
            findings.append(Finding(Level.FAIL, "key", text, action))
        return findings
    key_id = own[0]
    if copied and key_id in copied:
        return [
            *findings,
            ok_finding(
                "key", f"{key_id} encrypts backups; a copy was confirmed at {copied[key_id]}"
            ),
        ]
    if elsewhere or copied is None:
        return [*findings, ok_finding("key", f"{key_id} encrypts backups")]
    text = (
        f"{key_id} encrypts backups and has no confirmed copy outside the cluster: "
        "backups cannot be restored "
        "without it"
    )
    return [
        Finding(
            Level.WARN,
            "key",
            text,
            "store a copy outside the cluster, then run heroctl key confirm",
        )
    ]


def check_segment_storage(
    storage: BackupStorage, backup: Backup, *, is_write_only: bool = False
) -> Finding:
    """Test put, list and delete in a destination's location for change segments.

    At a write-only destination, the bucket's lifecycle rule must not delete segments too early.
    """
    destination = storage.name
    name = PROBE + secrets.token_hex(8)
    missing = ""
    try:
        storage.put_bytes(name, b"probe")
        try:
            is_listed = _is_object_listed(storage, name)
        except StorageDenied as error:
            is_listed = True
            missing = finding_from_error(destination, error).text
        [deleted] = delete_probe(storage, name)
    except HeroctlError as error:
        return finding_from_error(destination, error)
    if not is_listed:
        text = "stored change segments do not appear in listings, so a restore would not find them"
        return Finding(Level.FAIL, destination, text, "correct this destination's prefix")
    if not missing and deleted.level is Level.OK:
        return ok_finding(destination, "changes can be stored, listed and deleted")
    days = format_count(required_segment_retention_days(backup), "day")
    action = f"add a lifecycle rule that deletes objects in changes/ after {days}, no earlier"
    if is_write_only and missing and deleted.level is not Level.OK:
        return Finding(
            Level.OK,
            destination,
            "write-only: changes can be stored, and nothing else is allowed",
            action,
        )
    if missing:
        action = (
            "allow listing, or lost change segments and a second cluster writing there will go "
            "unnoticed"
        )
    return Finding(
        Level.WARN, destination, f"changes can be stored; {missing or deleted.text}", action
    )


def check_former_key(
    snapshots: BackupStorage,
    segments: BackupStorage,
    is_ours: Callable[[ArchiveName], bool],
    key_ids: Sequence[str],
    backup: Backup,
) -> list[Finding]:
    """Report how long stored change segments need a former backup key.

    `key_ids` are all configured keys, and the first is the current one.
    """
    try:
        uses = find_former_key_uses(snapshots, segments, is_ours, key_ids[:1])
    except StorageDenied:  # The other checks have reported the missing permission.
        return []
    action = "that key is not configured: add it to backup.encryption_key_file, after the new one"
    findings = []
    for use in uses:
        text = use.describe(RetentionPolicy.from_config(backup).changes_days)
        if set(use.key_ids) & set(key_ids):
            findings.append(ok_finding(snapshots.name, text))
        else:
            findings.append(Finding(Level.WARN, snapshots.name, text, action))
    return findings


def _is_object_listed(storage: BackupStorage, name: str) -> bool:
    """Return whether a listing shows `name`, without paging through the names before it."""
    return name in (listed.name for listed in islice(storage.list(name[:-1]), 2))


def required_segment_retention_days(backup: Backup) -> int:
    """Return the days for which a bucket's lifecycle rule must keep change segments.

    A restore to the oldest point in the window starts from the snapshot before it, so the longest
    interval between snapshots is added.
    """
    gap_ms = Schedule(backup.schedule, backup.timezone).estimate_longest_gap_ms()
    return (backup.continuous.keep_days if backup.continuous else 0) + -(-gap_ms // DAY_MS)
