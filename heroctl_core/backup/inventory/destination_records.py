"""Keep the backup records of a destination with its URL when the configuration changes.

Records are stored under a destination's name, but describe the objects at its URL, and the default
name is only a position in a list. One record therefore says which URL each name stood for. If the
leader's configuration differs from it, the records of a renamed URL move to the new name. Those of
a URL that is no longer configured are deleted, because anything may happen to its objects. A node
does not use a destination until the records under its name are for its URL.

Nodes may reach one place through different mount points or proxies. A new URL therefore keeps the
records under its name if it has the backups that they describe.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from hashlib import sha256
from typing import Final

from ...config.destinations import format_destination, identify_endpoint
from ...config.model import Storage
from ...errors import StorageError
from ...raft.interface import Replicator
from ...services.backup_records.backup_records import (
    DESTINATION_CHANGE,
    Archive,
    CopyState,
    Run,
    RunState,
    UploadedChanges,
)
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import (
    CHANGES,
    COLLISIONS,
    DAMAGE,
    DESTINATIONS,
    FORMER_DESTINATIONS,
    HOLD,
    MISSED_WRITES,
    PASS_PROGRESS,
    POLICY_AGE,
    RESTORE_TESTS,
    RETENTION,
)
from ...services.backup_records.missed_writes import request_missed_write_check
from ...services.backup_records.record_types import DestinationUrls, FormerDestination
from ...services.reads import wait_until_current
from ..naming.names import parse_segment_name, segment_listing_marker
from ..storage.watchdog import Watchdog
from .catalog import Location
from .destination_contents import list_stored_archives, remove_copy_from_record

_PER_DESTINATION: Final = CHANGES, DAMAGE, COLLISIONS, PASS_PROGRESS, POLICY_AGE, RETENTION
# Records wait under this prefix and their URL's id, so that two destinations can swap names.
_TEMPORARY_PREFIX: Final = "moving@"

log: Final = logging.getLogger("heroctl.backup")


def compute_url_id(storage: Storage) -> str:
    """Return a digest of where a destination stores its objects. It reveals no credentials."""
    url = f"{identify_endpoint(storage)} {format_destination(storage)}"
    return sha256(url.encode(errors="surrogateescape")).hexdigest()[:16]


def list_moved_destinations(backups: Backups, storages: Iterable[Storage]) -> set[str]:
    """Return the destinations whose records may describe another URL. Never blocks."""
    recorded = DESTINATIONS.read(backups)
    if recorded is None:
        return set()
    return {
        storage.name
        for storage in storages
        if recorded.is_changing or recorded.url_ids.get(storage.name) != compute_url_id(storage)
    }


def update_destination_records(
    replicator: Replicator,
    backups: Backups,
    storages: Sequence[Storage],
    node: str,
    locations: Iterable[Location] = (),
) -> None:
    """Make the records match the leader's `storages`.

    Every step can be repeated, so the next call or the next leader finishes an interrupted update.
    Those of `locations` that have a new URL are listed, to see whether their records still apply.
    """
    configured = {storage.name: compute_url_id(storage) for storage in storages}
    if DESTINATIONS.read(backups) == DestinationUrls(configured):
        return
    wait_until_current(replicator)
    if (recorded := DESTINATIONS.read(backups)) is not None:
        url_ids = dict(recorded.url_ids)
        before = set(url_ids.values())
        after = set(configured.values())
        for name, url_id in url_ids.items():
            if after and url_id not in after:
                _record_former_destination(backups, name, url_id)
        for location in locations:
            name = location.name
            is_replaced = url_ids.get(name) in before - after and configured[name] not in before
            if is_replaced and _has_recorded_backups(backups, location.guard(Watchdog())):
                url_ids[name] = configured[name]
        _release_changed_names(backups, url_ids, configured)
        for name, url_id in configured.items():
            _move_records(backups, _TEMPORARY_PREFIX + url_id, name)
            if url_id not in url_ids.values():
                # This URL may have earlier changes, but the next upload need not continue them.
                CHANGES[name].change(backups, lambda kept: kept or UploadedChanges(0, 0, 0))
        if missed := MISSED_WRITES.read(backups):
            request_missed_write_check(backups, missed.epoch)
        if before - after and after - before:
            _request_snapshot(replicator, backups, node)
    DESTINATIONS.write(backups, DestinationUrls(configured))


def _record_former_destination(backups: Backups, name: str, url_id: str) -> None:
    """Record that a destination needs a move marker, unless a reload has recorded that."""
    FORMER_DESTINATIONS[url_id].change(backups, lambda kept: kept or FormerDestination(name))


def _has_recorded_backups(backups: Backups, location: Location) -> bool:
    """Return whether `location` lists the recorded snapshots and the last recorded change."""
    archives = [
        archive
        for archive in backups.archives()
        if (copy := archive.copies.get(location.name)) and copy.state is CopyState.OK
    ]
    if not archives or location.segments is None:
        return False
    newest = archives[0]
    uploaded = CHANGES[location.name].read(backups)
    try:
        stored = list_stored_archives(location.snapshots)
        if any(archive.name not in stored for archive in archives):
            return False
        if uploaded is None or uploaded.revision <= newest.revision:
            return True
        start = segment_listing_marker(newest.cluster_id, uploaded.revision - 1)
        segments = (parse_segment_name(listed.name) for listed in location.segments.list(start))
        return any(each and newest.cluster_id.startswith(each.cluster_id) for each in segments)
    except StorageError:
        return False


def _release_changed_names(
    backups: Backups, recorded: Mapping[str, str], configured: Mapping[str, str]
) -> None:
    """Clear the names that no longer stand for their recorded URL."""
    DESTINATIONS.write(backups, DestinationUrls(recorded, is_changing=True))
    unchanged = {}
    for name, url_id in recorded.items():
        if configured.get(name) == url_id:
            unchanged[name] = url_id
        elif url_id in configured.values():
            _move_records(backups, name, _TEMPORARY_PREFIX + url_id)
        else:
            log.info("destination %s was moved or removed; its backups stay where they are", name)
            _delete_records(backups, name)
    DESTINATIONS.write(backups, DestinationUrls(unchanged, is_changing=True))


def _move_records(backups: Backups, old: str, new: str) -> None:
    for family in _PER_DESTINATION:
        family.copy(backups, old, new)
    for archive in backups.archives():
        if old in archive.copies:
            backups._change_archive(archive.name, partial(_rename_copy, old, new))
    for test in backups.restore_tests():
        if test.destination == old:
            RESTORE_TESTS[test.name].write(backups, replace(test, destination=new))
    if (hold := backups.retention_hold()) and old in hold.ended_at:
        HOLD.write(backups, replace(hold, ended_at=(*hold.ended_at, new)))
    if (missed := MISSED_WRITES.read(backups)) and old in missed.checked:
        checked = dict(missed.checked)
        checked[new] = max(checked.pop(old), checked.get(new, 0))
        MISSED_WRITES.write(backups, replace(missed, checked=checked))
    _delete_records(backups, old)


def _delete_records(backups: Backups, name: str) -> None:
    """Delete what is recorded about a destination's objects. Restore tests remain as history."""
    for family in _PER_DESTINATION:
        family[name].delete(backups)
    for archive in backups.archives():
        if name in archive.copies:
            backups._change_archive(archive.name, lambda kept: remove_copy_from_record(kept, name))
    if (hold := backups.retention_hold()) and name in hold.ended_at:
        others = tuple(other for other in hold.ended_at if other != name)
        HOLD.write(backups, replace(hold, ended_at=others))


def _rename_copy(old: str, new: str, archive: Archive | None) -> Archive | None:
    if archive is None or old not in archive.copies:
        return archive
    copies = dict(archive.copies)
    copies[new] = copies.pop(old)
    return replace(archive, copies=copies)


def _request_snapshot(replicator: Replicator, backups: Backups, node: str) -> None:
    """Request a snapshot, because the node that has the newest one may not know the new URL."""
    now_ms = replicator.clock_ms()
    run = Run(
        now_ms, now_ms, node, replicator.status().member_id, by_hand=True, by=DESTINATION_CHANGE
    )
    backups._put_run(replace(run, state=RunState.REQUESTED))
