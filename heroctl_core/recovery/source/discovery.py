"""Recover a lost cluster from one destination and from all the others that can be found.

The others are those in the kit and in the stored or replayed shared configuration. A directory
without a snapshot of the cluster counts as unreachable, and a node's own backup directory never
makes up for an unreachable destination.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial

from ...backup.inventory.catalog import Catalog, open_location, open_locations
from ...backup.naming.timelines import StateQuery, filter_requested_points
from ...backup.storage.s3_errors import adapt_hint_to_recovery, adapt_key_hint
from ...backup.storage.watchdog import Watchdog
from ...config.destinations import find_new_destinations, is_among
from ...config.model import Config, Storage
from ...crypto.keys import BackupKey
from ...errors import ArchiveError, ConfigError, HeroctlError
from ...snapshot.archive import open_archive, outline
from ..shared_config import read_archived_shared_config
from .destination_search import DestinationSearch
from .downloads import Downloader, Reporter
from .repository import BackupRepository, RecoveredState
from .request import RecoveryRequest
from .retired_keys import find_missing_key_id, find_snapshot_with_newer_key
from .shortfalls import may_precede_target


class DiscoveringRepository(BackupRepository):
    """A repository whose recoveries also read the destinations that the backups name.

    They come from the shared configuration in the newest snapshot, which has their credentials, and
    then from `suggested`, such as those of a recovery kit. Deleted and overwritten snapshots count
    if `former_versions` is set, or if no other snapshot is left.
    """

    def __init__(
        self,
        config: Config,
        keys: Sequence[BackupKey],
        suggested: Sequence[Storage] = (),
        *,
        former_versions: bool = False,
        uses_aws_settings: bool = False,
    ) -> None:
        storages = config.backup.storage
        super().__init__(open_locations(config), config.cluster.name, keys, _storages=storages)
        self._suggested = suggested
        self._uses_aws_settings = uses_aws_settings  # Whether hints may suggest the AWS variables.
        self._uses_former_versions = former_versions
        self._former_versions_option = "" if former_versions else "--former-versions"
        self.newest_key_ids: Sequence[str] = ()  # The keys of the newest snapshot, once it is read.
        # The key that the oldest snapshot needs, if it was not given.
        self.missing_key_id: str | None = None

    @contextmanager
    def recover(
        self, request: RecoveryRequest, reporter: Reporter | None = None
    ) -> Iterator[RecoveredState]:
        """Build an archive of the requested state, with hints for a machine without a cluster.

        An access key may expire after the listings, when no configuration exists to be corrected.
        """
        try:
            with super().recover(request, reporter) as state:
                yield state
        except HeroctlError as error:
            adapt_key_hint(error)
            raise

    def _create_watchdog(self, _destination: str | None, reporter: Reporter, /) -> Watchdog:
        return Watchdog(reporter.note)  # The operator has named the first destination by its URL.

    def _open_recovery_catalog(
        self, request: RecoveryRequest, search: DestinationSearch, downloader: Downloader
    ) -> Catalog:
        suggested = self._suggested
        while True:
            catalog = search.open_catalog(self._cluster, self._keys)
            if self._uses_former_versions or not catalog.snapshot_points:
                catalog.add_former_snapshots(partial(may_precede_target, request))
            shared = self._read_shared_destinations(catalog, request, downloader)
            implied = _list_at_default_endpoint(suggested, shared)
            search.known = _mark_default_endpoints(search.known, implied)
            suggested = _mark_default_endpoints(suggested, implied)
            new = find_new_destinations(search.known, map(_mark_default_endpoint, implied))
            new += find_new_destinations([*search.known, *new], shared)
            new += find_new_destinations([*search.known, *new], suggested)
            if not new:
                for storage in search.known:
                    if error := catalog.errors.get(storage.name):
                        adapt_hint_to_recovery(
                            error, storage, uses_aws_settings=self._uses_aws_settings
                        )
                return catalog
            search.add(new, open_location)

    def _read_shared_destinations(
        self, catalog: Catalog, request: RecoveryRequest, downloader: Downloader
    ) -> Sequence[Storage]:
        query = StateQuery(timeline=request.timeline, cluster_id=request.cluster_id)
        points = filter_requested_points(catalog.snapshot_points, query)
        points.sort(key=lambda point: (point.wall_ms, point.revision))
        snapshots = [catalog.snapshots[str(point.snapshot)] for point in points]
        if len(snapshots) > 1:
            self.missing_key_id = find_missing_key_id(self._keys, snapshots[0])
        while snapshots:
            snapshot = snapshots.pop()
            if download := downloader.download(snapshot):
                key_ids = outline(download.path).key_ids
                if snapshot.name != request.timeline and find_snapshot_with_newer_key(
                    self._keys, key_ids, snapshots, downloader
                ):
                    continue  # It may be forged, so neither its key nor its destinations count.
                self.newest_key_ids = key_ids
                # The restore reports a configuration that cannot be read.
                with (
                    suppress(ArchiveError, ConfigError),
                    open_archive(download.path, self._keys) as archive,
                ):
                    shared = read_archived_shared_config(archive, self._keys)
                    return () if shared is None else shared.backup.storage
                break
        return ()


def _list_at_default_endpoint(kit: Sequence[Storage], shared: Sequence[Storage]) -> list[Storage]:
    """Return the kit's buckets that the shared configuration names only without an endpoint.

    The nodes took that endpoint from their AWS settings, so there is no second bucket at AWS.
    """
    only_in_kit = [storage for storage in kit if not is_among(storage, shared)]
    only_shared = [storage for storage in shared if not is_among(storage, kit)]
    return [each for each in only_in_kit if is_among(_mark_default_endpoint(each), only_shared)]


def _mark_default_endpoints(storages: Sequence[Storage], among: Sequence[Storage]) -> list[Storage]:
    return [_mark_default_endpoint(each) if is_among(each, among) else each for each in storages]


def _mark_default_endpoint(storage: Storage) -> Storage:
    return replace(storage, _has_default_endpoint=True)


def follow_moved_backups(config: Config, keys: Sequence[BackupKey]) -> Config:
    """Return `config` with the destinations to which its backups have moved, if they have.

    This replays the latest changes. If that fails, the caller's own reading says why.
    """
    repository = BackupRepository.open(config, keys=keys)
    request = RecoveryRequest()
    reporter = Reporter()
    search = repository._begin_search(request, reporter)
    with ExitStack() as stack, suppress(HeroctlError):
        repository._replay(request, search, Downloader(keys, reporter, stack, None), reporter, None)
    if not search.former:
        return config
    storages = {storage.name: storage for storage in search.known}
    return replace(config, backup=replace(config.backup, storage=tuple(storages.values())))
