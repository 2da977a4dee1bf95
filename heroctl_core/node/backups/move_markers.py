"""Store a move marker at each destination that the cluster has left, and retry until it has one.

A recovery from there would otherwise take its last backup for the latest state. The marker is empty
and does not name the new destination, because the old one may no longer be trusted.

The leader keeps a record for each missing marker, so that a restart or another leader continues.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from ...base.codec import pack, unpack
from ...base.threads.pool import DaemonThreadPool
from ...config.model import Backup, Config, Storage
from ...errors import HeroctlError, StorageUnavailable
from ...services.backup_records.active_leader import is_active_leader
from ...services.backup_records.declarations import DESTINATIONS, FORMER_DESTINATIONS
from ...services.backup_records.record_types import FormerDestination

if TYPE_CHECKING:
    from ...raft.interface import Replicator
    from ...services.backup_records.backup_store import Backups
    from ..keys.loading import NodeKeys

_LABEL: Final = "heroctl former destination v1"
_FIRST_DELAY_S: Final = 1.0
_LONGEST_DELAY_S: Final = 300.0

log: Final = logging.getLogger("heroctl.backup")


class MoveMarkers:
    """The markers that one node stores while it leads. No method blocks on a destination."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        keys: NodeKeys,
        get_config: Callable[[], Config],
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._keys = keys
        self._get_config = get_config
        self._attempt: Future[None] | None = None
        self._delay_s = _FIRST_DELAY_S
        self._due_s = 0.0

    def mark_dropped(self, previous: Config) -> None:
        """Start marking the destinations of `previous` that the configuration no longer has."""
        current = self._get_config().backup.storage
        dropped = [storage for storage in previous.backup.storage if storage not in current]
        status = self._replicator.status()
        if not (current and dropped and status.role == "leader"):
            return
        if self._replicator.machine.is_rehearsal:
            return
        from ...backup.naming.names import build_move_marker_name  # This import is slow.

        marker = build_move_marker_name(
            previous.cluster.name,
            status.cluster_id,
            status.lineage[-1].number,
            self._replicator.machine.revision,
            self._replicator.clock_ms(),
        )
        self._delay_s = _FIRST_DELAY_S
        self._start(dropped, marker)

    def retry_if_due(self) -> None:
        """Start another attempt for the missing markers, with exponential backoff."""
        is_running = self._attempt is not None and not self._attempt.done()
        if is_running or time.monotonic() < self._due_s or not is_active_leader(self._replicator):
            return
        if self._backups._load_backup_records(FORMER_DESTINATIONS):
            self._start()
        else:
            self._delay_s = _FIRST_DELAY_S

    def _start(self, dropped: Sequence[Storage] = (), marker: str = "") -> None:
        self._due_s = time.monotonic() + self._delay_s
        self._delay_s = min(2 * self._delay_s, _LONGEST_DELAY_S)
        self._attempt = DaemonThreadPool(1, "heroctl-move").submit(self._run, dropped, marker)

    def _run(self, dropped: Sequence[Storage], marker: str) -> None:
        from ...backup.inventory.destination_records import compute_url_id

        current = {*map(compute_url_id, self._get_config().backup.storage)}
        try:
            for storage in dropped:
                if (url_id := compute_url_id(storage)) not in current:
                    record = FormerDestination(storage.name, marker, self._seal(storage))
                    FORMER_DESTINATIONS[url_id].write(self._backups, record)
            for url_id, record in self._backups._load_backup_records(FORMER_DESTINATIONS).items():
                if url_id in current:  # The cluster has returned there.
                    FORMER_DESTINATIONS[url_id].delete(self._backups)
                elif is_active_leader(self._replicator):
                    self._mark(url_id, record)
        except HeroctlError as error:
            log.info("the move markers are postponed: %s", error)

    def _mark(self, url_id: str, record: FormerDestination) -> None:
        """Try to store one marker. Then delete its record, or add the failure to it."""
        problem = None
        if not record.sealed:
            problem = "its settings are no longer known"
        else:
            try:
                self._store(self._unseal(record.sealed), record.marker)
            except HeroctlError as error:
                problem = error.message
        # While the URL counts as current, `update_destination_records` would add the record again.
        recorded = DESTINATIONS.read(self._backups)
        is_current = recorded is not None and url_id in recorded.url_ids.values()
        is_needless = problem is None or (record.has_new_kit and not record.sealed)
        update = partial(_apply_result, record, problem, is_done=is_needless and not is_current)
        FORMER_DESTINATIONS[url_id].change(self._backups, update)

    def _store(self, storage: Storage, marker: str) -> None:
        from ...backup.storage.directory import is_bare_directory
        from ...backup.storage.factory import open_storage
        from ...backup.storage.watchdog import Watchdog
        from ...config.destinations import is_among

        if is_among(storage, self._get_config().backup.storage):  # Only its path has changed.
            return
        if storage.path is not None and is_bare_directory(storage.path):
            raise StorageUnavailable(f"{storage.path} has no backups, so it may not be mounted")
        Watchdog().guard(open_storage(storage)).put_bytes(marker, b"")

    def _seal(self, storage: Storage) -> str:
        from ...config.shared import SharedConfig, serialize_blocks
        from ...crypto.sealed import encrypt_with_key

        blocks = serialize_blocks(SharedConfig(Backup(storage=(storage,))), with_secrets=True)
        return encrypt_with_key(pack(blocks), self._keys.wrapping, _LABEL, b"").hex()

    def _unseal(self, sealed: str) -> Storage:
        from ...config.shared import parse_blocks
        from ...crypto.sealed import decrypt_with_key

        keys = self._keys.all_keys
        blocks = decrypt_with_key(bytes.fromhex(sealed), keys, _LABEL, b"", "its record")
        return parse_blocks(unpack(blocks)).backup.storage[0]


def _apply_result(
    attempted: FormerDestination,
    problem: str | None,
    stored: FormerDestination | None,
    *,
    is_done: bool,
) -> FormerDestination | None:
    """Return the record after an attempt, or None to delete it."""
    if stored is None or stored.marker != attempted.marker:
        return stored
    if is_done:
        return None
    # The first failure stays, because a changing text would cause a write after each attempt.
    return replace(stored, problem=problem and (stored.problem or problem))
