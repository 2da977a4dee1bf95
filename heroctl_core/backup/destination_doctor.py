"""Looks at everything that backups need before a backup needs it: each destination is used as a
backup would use it, with an object that is deleted again.

Nothing is judged from the texts of policies, lifecycle rules and proxies: they are too many.
"""

from __future__ import annotations

import io
import os
import secrets
import shutil
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from enum import StrEnum
from itertools import islice
from pathlib import Path
from typing import Any, Final

from ..base.clock import Clock, is_misdated, rfc3339
from ..base.files import faults, is_nearly_full
from ..base.formatting import age, counted, size
from ..base.schedule import Schedule
from ..catalogue.backup_records import LOCAL, Archive, Copy, CopyState
from ..config.model import Backup
from ..config.retention_policy import Policy
from ..errors import HeroctlError, StorageDenied, StorageError
from .destination_contents import cover, places_of
from .former_keys import find_former_key_use
from .names import VERSION, NamedArchive, parse_name
from .object_metadata import KEY_IDS
from .retention import DAY_MS
from .storage.base import Storage

PROBE: Final = "heroctl-probe-"
PROBE_BYTES: Final = 1 << 20
_SKEW_MAX_MS: Final = 60_000  # S3 refuses what is signed 15 minutes off
_DAY_MS: Final = 24 * 3600 * 1000
_SAMPLED_RUNS: Final = 400  # enough to tell how many a month has
_SPOOL_COPIES: Final = 3  # one is made, one is read back, and one is room for growth


class Level(StrEnum):
    """Fail: there are no backups, or they cannot be used. Warn: it works, but not as it should."""

    OK = "ok"
    WARN = "warn"
    FAIL = "fail"


@dataclass(frozen=True, slots=True)
class Finding:
    """One line: what was looked at, what was found, and what to do about it."""

    level: Level
    subject: str
    text: str
    action: str = ""

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return asdict(self)


def ok(subject: str, text: str) -> Finding:
    """Nothing to do."""
    return Finding(Level.OK, subject, text)


def refused(subject: str, error: HeroctlError, level: Level = Level.FAIL) -> Finding:
    """What an error says."""
    return Finding(level, subject, error.message.removeprefix(f"{subject}: "), error.hint or "")


def check_destination(
    storage: Storage,
    key_ids: Iterable[str],
    clock: Clock,
    is_ours: Callable[[NamedArchive], bool] = lambda _: True,
    versions_rule: str = "",
) -> list[Finding]:
    """Lists, puts, heads, gets and deletes an object of a MiB. Credentials that may only store are
    a choice; where some other right is missing, that is a warning. `is_ours`: whether an archive is
    of the cluster that asks; others may be in the same place.
    `versions_rule`: what to do where versions of deleted objects are kept."""
    place, name = storage.name, PROBE + secrets.token_hex(8)
    data = os.urandom(PROBE_BYTES)
    found: list[Finding] = []
    try:
        # First of all: then the time of the first connection does not count as bandwidth.
        found += _unless_denied(
            place, lambda: _newest(storage, set(key_ids), clock.time_ms(), is_ours)
        )
        put_s = _put(storage, name, data)
        try:
            found += _unlisted(storage, name)
            found += _unless_denied(
                place, lambda: _read_back(storage, name, data, put_s, clock, versions_rule)
            )
        finally:
            found += delete_probe(storage, name)
    except HeroctlError as error:
        found.append(refused(place, error))
    if all(finding.level is Level.WARN for finding in found):  # list, get and delete are denied
        return [_write_only(place, name)]
    return found


def _write_only(place: str, name: str) -> Finding:
    text = "put works, and nothing else is allowed: write-only, so no thief of this node deletes it"
    action = f"let a lifecycle rule of the store delete what is old, {name} too"
    return Finding(Level.OK, place, text, action)


def _unless_denied(place: str, examine: Callable[[], list[Finding]]) -> list[Finding]:
    try:
        return examine()
    except StorageDenied as error:
        return [refused(place, error, Level.WARN)]


def _put(storage: Storage, name: str, data: bytes) -> float:
    """How long it took."""
    with faults(tempfile.gettempdir()), tempfile.NamedTemporaryFile(prefix="heroctl-") as file:
        file.write(data)
        file.flush()
        started_s = time.monotonic()
        storage.put(name, Path(file.name), {"heroctl": "probe"})
        return time.monotonic() - started_s


def _unlisted(storage: Storage, name: str) -> list[Finding]:
    """A fault when no listing shows what was stored; without the right to list that was told."""
    try:
        if _is_listed(storage, name):
            return []
    except StorageDenied:
        return []
    text = "what is stored there is in no listing: no restore and no retention would find a backup"
    return [Finding(Level.FAIL, storage.name, text, "correct the prefix of this storage")]


def _read_back(
    storage: Storage, name: str, data: bytes, put_s: float, clock: Clock, versions_rule: str
) -> list[Finding]:
    """What was stored comes back, how fast, and what the destination says of it."""
    place, sink = storage.name, io.BytesIO()
    head, now_ms = storage.head(name), clock.time_ms()
    has_versions = head.version is not None or storage.has_versions()
    started_s = time.monotonic()
    storage.get(name, sink)
    get_s = time.monotonic() - started_s
    if sink.getvalue() != data or head.metadata.get("heroctl") != "probe":
        told = "gives back something else than what was stored"
        return [Finding(Level.FAIL, place, told, "do not use it for backups")]
    rates = [PROBE_BYTES / 1e6 / max(spent_s, 1e-6) for spent_s in (put_s, get_s)]
    found = [ok(place, "put, head and get work: {:.1f} MB/s up, {:.1f} MB/s down".format(*rates))]
    ahead_ms = now_ms - head.modified_ms
    if abs(ahead_ms) > _SKEW_MAX_MS:
        side = "ahead of" if ahead_ms > 0 else "behind"
        text = f"this machine's clock is {abs(ahead_ms) / 1000:.0f} s {side} the destination's"
        found.append(Finding(Level.WARN, place, text, "set the clock: timedatectl set-ntp true"))
    if has_versions is not None:
        kept = "versions are kept" if has_versions else "no versions are kept"
        text = f"{kept} of what is deleted or replaced"
        found.append(Finding(Level.OK, place, text, versions_rule if has_versions else ""))
    if head.locked_until_ms is not None:
        until = rfc3339(head.locked_until_ms)
        found.append(ok(place, f"objects are locked, this one until {until}"))
    elif head.version and (sees_locks := storage.sees_locks(name)) is not True:
        found.append(_hidden_locks(place, is_known=sees_locks is not None))
    return found


def _hidden_locks(place: str, *, is_known: bool) -> Finding:
    """Retention hides what is locked when nobody tells it of the lock."""
    rights = ["s3:GetObjectRetention", "s3:GetObjectLegalHold"]
    text = "nothing is deleted: the bucket locks objects, and this access key does not see which"
    if not is_known:
        rights.insert(0, "s3:GetBucketObjectLockConfiguration")
        text = "retention may hide locked objects: this access key does not see whether they are"
    return Finding(Level.WARN, place, text, f"allow {', '.join(rights)} for this access key")


def _newest(
    storage: Storage, key_ids: set[str], now_ms: int, is_ours: Callable[[NamedArchive], bool]
) -> list[Finding]:
    """How many archives there are, and whether a key of this node opens the newest; that is none
    which a wrong clock dated ahead, while there are others."""
    place = storage.name
    names = [listed.name for listed in storage.list()]
    named = [(says, name) for name in names if (says := parse_name(name))]
    archives = [(says.created_ms, name) for says, name in named if is_ours(says)]
    others = len(named) - len(archives)
    beside = f", and {counted(others, 'backup')} of other clusters" if others else ""
    if not archives:
        return [ok(place, f"list works; no backup is there yet{beside}")]
    present = [each for each in archives if not is_misdated(each[0], now_ms)]
    created_ms, newest = max(present or archives)
    needed = storage.head(newest).metadata.get(KEY_IDS, "")
    text = f"list works: {counted(len(archives), 'backup')}, the newest of {rfc3339(created_ms)}"
    text += beside
    found = [ok(place, text)]
    if needed and not key_ids & set(needed.split(",")):
        text = f"the newest backup needs key {needed.replace(',', ' or ')}, which is not configured"
        found.append(Finding(Level.WARN, place, text, "have that key at hand before you need it"))
    return found


def delete_probe(storage: Storage, name: str) -> list[Finding]:
    """Credentials that may only add are a choice: then nobody else prunes but the store itself."""
    version = None
    with suppress(StorageError):
        version = storage.head(name).version
    try:
        storage.delete(name)
    except StorageDenied as error:
        text = f"{refused(storage.name, error).text}: old backups stay, and {name} too"
        action = "allow it, or let a lifecycle rule of the store delete what is old"
        return [Finding(Level.WARN, storage.name, text, action)]
    if version is not None:
        with suppress(StorageError):  # locked, or not allowed: then the bucket's rules end it
            storage.delete(name + VERSION + version)
    return [ok(storage.name, "delete works")]


def check_schedule(
    backup: Backup, node: str, now_ms: int, next_ms: int | None = None
) -> list[Finding]:
    """When backups run, how long they stay, and whether 3-2-1 can hold with these destinations.
    `next_ms`: when the next one begins, as a running node tells it; else nobody knows its jitter.
    """
    schedule = Schedule(backup.schedule, backup.timezone)
    if backup.enabled:
        following = rfc3339(next_ms or next(schedule.after(now_ms)))
        late = f", or up to {age(backup.jitter_s)} later" if backup.jitter_s and not next_ms else ""
        found = [ok("schedule", f"{schedule.words()}, next at {following}{late}")]
    else:
        off = "automatic backups are off: no backup is made by schedule"
        found = [Finding(Level.WARN, "schedule", off, "set backup.enabled: true")]
    gap_ms = schedule.longest_gap_ms()
    kept_days = Policy.of(backup).days
    text = f"{kept_days} days, with up to {age(gap_ms // 1000)} between two backups"
    if kept_days * _DAY_MS < 2 * gap_ms:
        action = "keep them for at least two runs: backup.retention_days"
        found.append(Finding(Level.WARN, "retention", text, action))
    else:
        found.append(ok("retention", text))
    good = Copy(CopyState.OK, now_ms)
    copies = dict.fromkeys([LOCAL + node, *(each.name for each in backup.storage)], good)
    lacks = cover(Archive("", "", 0, 0, now_ms, 0, "", copies=copies), places_of(backup.storage))
    if lacks.lacks:
        text = f"the rule cannot hold: {', '.join(lacks.lacks)}"
        action = "add a destination to backup.storage; say offsite: true where it is so"
        found.append(Finding(Level.WARN, "3-2-1", text, action))
    return found


def check_space(folder: Path, backup: Backup) -> Finding:
    """Whether the disk of the data folder has room for the backups that stay there."""
    disk = shutil.disk_usage(folder)
    free = disk.free
    sizes = [path.stat().st_size for path in (folder / "backups").glob("heroctl-*.tar.gz")]
    newest = max(sizes, default=0)
    first_ms, *_, last_ms = islice(Schedule(backup.schedule).after(0), _SAMPLED_RUNS + 1)
    kept_ms = Policy.of(backup).days * _DAY_MS
    kept = max(kept_ms * _SAMPLED_RUNS // (last_ms - first_ms), backup.keep_at_least)
    needed = newest * (max(kept - len(sizes), 0) + _SPOOL_COPIES)
    text = f"{size(free)} free in {folder}, backups will take {size(needed)} more"
    if free >= needed and not is_nearly_full(free, disk.total):
        return ok("disk", text)
    level = Level.FAIL if free <= newest * _SPOOL_COPIES else Level.WARN
    return Finding(level, "disk", text, "make room, or lower backup.retention_days")


def check_keys(
    own: Sequence[str], elsewhere: Sequence[str], copied: Mapping[str, str] | None
) -> list[Finding]:
    """`own` are the ids of this node's keys, the first encrypts; `elsewhere` those of recipients.
    `copied`: id → when somebody showed a copy of that key; None: only the cluster knows."""
    found = [ok("key", f"{key_id} is elsewhere and opens backups too") for key_id in elsewhere]
    if not own:
        if not elsewhere:
            action = "heroctl key generate FILE, then backup.encryption_key_file: FILE"
            text = "there is none, so there are no backups"
            found.append(Finding(Level.FAIL, "key", text, action))
        return found
    key_id = own[0]
    if copied and key_id in copied:
        return [*found, ok("key", f"{key_id} encrypts; a copy was shown at {copied[key_id]}")]
    if elsewhere or copied is None:
        return [*found, ok("key", f"{key_id} encrypts")]
    text = f"{key_id} encrypts and may exist on the nodes only: backups are garbage without it"
    return [Finding(Level.WARN, "key", text, "take its copy and type heroctl key confirm")]


def check_changes(storage: Storage, backup: Backup) -> Finding:
    """Puts, lists and deletes a small object in `storage`, the place for changes. Credentials that
    may only store are a choice; then a rule of the bucket must not delete too early."""
    place, name, missing = storage.name, PROBE + secrets.token_hex(8), ""
    try:
        storage.put_bytes(name, b"probe")
        try:
            is_listed = _is_listed(storage, name)
        except StorageDenied as error:
            is_listed, missing = True, refused(place, error).text
        [deleted] = delete_probe(storage, name)
    except HeroctlError as error:
        return refused(place, error)
    if not is_listed:
        text = "changes that are stored there are in no listing: no restore would find them"
        return Finding(Level.FAIL, place, text, "correct the prefix of this storage")
    if not missing and deleted.level is Level.OK:
        return ok(place, "changes can be stored, listed and deleted")
    days = counted(days_to_keep(backup), "day")
    action = (
        f"let a lifecycle rule of the store delete what is in changes/ after {days}, no earlier"
    )
    if missing and deleted.level is not Level.OK:
        return Finding(Level.OK, place, "changes can be stored, nothing else is allowed", action)
    if missing:
        action = "allow it: else nobody notices changes that are lost there, or a second cluster"
    return Finding(Level.WARN, place, f"changes can be stored; {missing or deleted.text}", action)


def check_former_key(
    snapshots: Storage,
    segments: Storage,
    is_ours: Callable[[NamedArchive], bool],
    key_ids: Sequence[str],
    backup: Backup,
) -> list[Finding]:
    """Report how long change segments need a former key. `key_ids` are all configured keys, and the
    first is the current one."""
    try:
        use = find_former_key_use(snapshots, segments, is_ours, key_ids[:1])
    except StorageDenied:  # The other checks have reported the missing permission.
        return []
    if use is None:
        return []
    text = use.describe(Policy.of(backup).changes_days)
    if set(use.key_ids) & set(key_ids):
        return [ok(snapshots.name, text)]
    action = "that key is not configured: add it to backup.encryption_key_file, after the new one"
    return [Finding(Level.WARN, snapshots.name, text, action)]


def _is_listed(storage: Storage, name: str) -> bool:
    """Return whether a listing shows `name`, without paging through the names before it."""
    return name in (listed.name for listed in islice(storage.list(name[:-1]), 2))


def days_to_keep(backup: Backup) -> int:
    """How long a bucket that deletes by its own rule must keep changes: a restore to the oldest
    moment begins with the snapshot before it."""
    gap_ms = Schedule(backup.schedule, backup.timezone).longest_gap_ms()
    return (backup.continuous.keep_days if backup.continuous else 0) + -(-gap_ms // DAY_MS)
