"""Build the services that list and prune stored backups, with their storage adapters."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from ...backup.conflicts.timeline_survey import TimelineSurveyor
from ...backup.inventory.catalog import Location, ManifestCache
from ...backup.inventory.destination_contents import (
    describe_destinations,
    list_stored_archives,
    merge_listings,
)
from ...backup.naming.names import ArchiveName
from ...backup.pruning.facts import RetentionSettings
from ...backup.pruning.prune import Retention
from ...backup.storage.base import BackupStorage
from ...backup.storage.directory import DirectoryStorage
from ...backup.storage.factory import open_claim_storage, open_segment_storage, open_storage
from ...backup.storage.parallel import call_in_parallel
from ...backup.storage.watchdog import Watchdog
from ...backup.stored_archives import (
    SnapshotListing,
    StoredBackups,
    split_results_and_errors,
)
from ...base.formatting import shell_quote
from ...base.schedule import Schedule
from ...config.model import Config
from ...config.retention_policy import RetentionPolicy
from ...crypto.keys import BackupKey
from ...raft.datadir.directory import DataDirectory
from ...raft.interface import Replicator
from ...recovery.source.claims import delete_settled_claims
from ...services.backup_records.backup_records import LOCAL_PREFIX
from ...services.backup_records.backup_store import Backups


def open_retention(
    config: Config,
    replicator: Replicator,
    backups: Backups,
    storage: BackupStorage,
    surveyor: TimelineSurveyor,
    keys: Sequence[BackupKey] = (),
    has_moved: Callable[[], bool] = lambda: False,
) -> Retention:
    """Build the retention service for one destination. `keys` decrypt its archives."""
    block = config.backup
    entry = next((each for each in block.storage if each.name == storage.name), None)
    guard = Watchdog.guard_each_request
    segments = None if entry is None else guard(open_segment_storage(entry))
    settings = RetentionSettings(
        config.cluster.name,
        config.node.name,
        RetentionPolicy.from_config(block),
        destinations=[each.name for each in block.storage],
        interval_ms=Schedule(block.schedule).estimate_longest_gap_ms(),
        is_bucket=bool(entry and entry.bucket),
    )

    def delete_claims(expired: ArchiveName) -> None:
        if entry is not None:
            delete_settled_claims(guard(open_claim_storage(entry)), expired)

    return Retention(
        replicator,
        backups,
        Location(guard(storage), segments),
        settings,
        keys=keys,
        check_timelines=surveyor.check_before_deleting,
        has_moved=has_moved,
        delete_claims=delete_claims,
    )


def open_timeline_surveyor(
    config: Config,
    replicator: Replicator,
    storages: Sequence[BackupStorage],
    keys: Sequence[BackupKey],
    manifests: ManifestCache | None = None,
) -> TimelineSurveyor:
    """Build the service that scans `storages` for conflicting backup histories."""
    segments = {
        destination.name: open_segment_storage(destination) for destination in config.backup.storage
    }
    locations = [Location(storage, segments.get(storage.name)) for storage in storages]
    return TimelineSurveyor(replicator, locations, config.cluster.name, keys, manifests)


def open_local_storage(config: Config, data_dir: DataDirectory) -> BackupStorage:
    """Return the storage for the archives that this node keeps in its data directory."""
    # As a subdirectory, it is created again if an operator deletes it to free the disk.
    directory = data_dir.backups
    return DirectoryStorage(LOCAL_PREFIX + config.node.name, directory.parent, directory.name)


def open_stored_backups(
    config: Config,
    replicator: Replicator,
    backups: Backups,
    data_dir: DataDirectory,
    keys: Sequence[BackupKey] = (),
) -> StoredBackups:
    """Build the service for the backups at this node's destinations and on its own disk."""
    storages = [open_local_storage(config, data_dir), *map(open_storage, config.backup.storage)]
    surveyor = open_timeline_surveyor(config, replicator, storages, keys)
    return StoredBackups(
        replicator,
        backups,
        [
            open_retention(config, replicator, backups, storage, surveyor, keys)
            for storage in storages
        ],
        describe_destinations(
            config.backup.storage, recover_options=_format_recover_options(config)
        ),
    )


def _format_recover_options(config: Config) -> str | None:
    """Return what `heroctl recover` needs besides the URL, or None if it needs a server.yaml."""
    if config._is_from_arguments:
        return f" --data-dir {shell_quote(config.node.data_dir.absolute())}"
    return "" if config.cluster.shared else None


def list_archives(
    storages: Sequence[BackupStorage], note: Callable[[str], object] = lambda _: None
) -> SnapshotListing:
    """List the archives of all clusters at these destinations, without a running node."""
    watchdog = Watchdog(note)
    calls = {each.name: partial(list_stored_archives, watchdog.guard(each)) for each in storages}
    listings, warnings = split_results_and_errors(call_in_parallel(calls))
    return SnapshotListing(merge_listings((), listings), warnings)
