"""Run a node's backup services, and restart them when the configuration changes."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from ...base.clock import Clock
from ...base.deadlines import limit_wait
from ...catalogue.records.active_leader import is_active_leader
from ...catalogue.records.backup_records import LOCAL_PREFIX
from ...catalogue.records.backup_store import Backups
from ...catalogue.records.declarations import (
    STARTED_TEST,
)
from ...catalogue.rotation import KeyringSource
from ...catalogue.write_gate import WriteGate
from ...config.model import Config
from ...config.retention_policy import RetentionPolicy
from ...errors import HeroctlError
from ...raft.datadir.directory import DataDirectory
from ...raft.interface import Replicator
from ..keys.loading import NodeKeys
from .config_comparison import has_moved_destinations, have_backup_settings_changed

if TYPE_CHECKING:
    from ...backup.conflicts.timeline_monitor import Advance
    from ...backup.continuous.final_upload import FinalProgress, FinalUpload
    from ...backup.continuous.flush import ContinuousBackup
    from ...backup.continuous.service import ContinuousBackupService
    from ...backup.health.damage_recorder import DamageRecorder
    from ...backup.health.lag import DestinationLag
    from ...backup.runs.save import SnapshotSaver
    from ...backup.runs.scheduler import Scheduler
    from ...recovery.selftest.restore_tests import RestoreTests
    from ...values.backups import ClusterPosition

_HURRY_S: Final = 1.0  # This bridges the pauses of a caller that polls.

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class BackupServices:
    """The services of one configuration. Each is None if it is off, or could not be built."""

    config: Config
    scheduler: Scheduler | None = None
    continuous: ContinuousBackupService | None = None


class NodeBackups:
    """The backup services of one node, kept in line with the latest configuration.

    Use it from one thread. Only `services`, `restore_tests` and
    `request_first_snapshot` are thread-safe.
    """

    def __init__(
        self,
        config: Config,
        replicator: Replicator,
        backups: Backups,
        snapshots: Callable[[], SnapshotSaver],
        keyring: KeyringSource,
        keys: NodeKeys,
        data_dir: DataDirectory,
        clock: Clock,
        advance: Advance,
        check_not_replaced: Callable[[str], None],
    ) -> None:
        """Set up the node's backup services. Call this before the Raft engine thread starts.

        Changes must be captured from the start, because log entries that the engine replays at
        startup may not have been backed up yet.
        """
        self._replicator = replicator
        self._backups = backups
        self._snapshots = snapshots
        self._keyring = keyring
        self._keys = keys
        self._data_dir = data_dir
        self._clock = clock
        self._advance = advance
        # With `recover`, this raises before an upload to the named destination if that is unsafe.
        self._check_not_replaced = check_not_replaced
        self._scheduler: Scheduler | None = None
        self._continuous: ContinuousBackupService | None = None
        self._restore_tests: RestoreTests | None = None
        self._final_upload: FinalUpload | None = None
        self._final_progress: FinalProgress | None = None
        self._lock = threading.Lock()  # Guards the lazy creation of `_restore_tests`.
        self._test_start_lock = threading.Lock()  # `close` waits for a test that is starting.
        self._is_closed = False
        self._config = config
        # A program that embeds the node may change its working directory before a restore test.
        self._key_files = tuple(path.absolute() for path in config.backup.encryption_key_file)
        if self._is_continuous_enabled:
            replicator.machine.ensure_journal()

    @property
    def services(self) -> BackupServices:
        """The current services."""
        return BackupServices(self._config, self._scheduler, self._continuous)

    @property
    def _is_continuous_enabled(self) -> bool:
        block = self._config.backup
        has_key = self._keys.backup or self._keys.recipients
        return bool(block.enabled and block.continuous and block.storage and has_key)

    def start(self) -> None:
        """Start scheduled and continuous backup, if they are enabled."""
        self._is_closed = False
        if not self._config.backup.enabled:
            return
        # Import the archive code and croniter only when backups are enabled.
        from .assembly import open_continuous_backup_service, open_scheduler

        self._scheduler = open_scheduler(
            self._config,
            self._replicator,
            self._backups,
            self._snapshots(),
            self._keys.backup,
            self._data_dir,
            self._clock,
            self._advance,
            self._check_not_replaced,
        )
        self._scheduler.start()
        if self._is_continuous_enabled:
            self._continuous = open_continuous_backup_service(
                self._config,
                self._replicator,
                self._backups,
                self._keyring,
                self._keys,
                self._data_dir,
                self._clock,
                self._check_not_replaced,
            )
            self._continuous.start()

    def apply_config(self, config: Config) -> None:
        """Apply a new configuration, restarting the backup services if it affects them."""
        failed_to_start = self._config.backup.enabled and self._scheduler is None
        if failed_to_start or have_backup_settings_changed(self._config, config):
            self.close()
            if self._config.backup.enabled:
                from .assembly import mark_former_destinations  # This import is slow.

                mark_former_destinations(self._replicator, self._config, config.backup.storage)
            self._config = config
            if not self._is_continuous_enabled:
                self._replicator.call(self._stop_change_journal)
            self.start()

    def _stop_change_journal(self) -> None:
        self._replicator.machine.journal = self._replicator.machine.restored = None

    @property
    def restore_tests(self) -> RestoreTests:
        """The restore test service for the latest configuration."""
        from .assembly import open_restore_tests

        with self._lock:
            if self._restore_tests is None:
                block = replace(self._config.backup, encryption_key_file=self._key_files)
                self._restore_tests = open_restore_tests(
                    replace(self._config, backup=block),
                    self._replicator,
                    self._backups,
                    self._data_dir,
                    self._clock,
                    self._get_lags,
                )
            return self._restore_tests

    def _get_lags(self) -> tuple[DestinationLag, ...]:
        return () if (continuous := self._continuous) is None else continuous.lags

    def open_damage_recorder(self) -> DamageRecorder:
        """Return the connection through which a verification on this node records its findings."""
        from ...backup.health.damage_recorder import (
            DamageRecorder,
            read_expectations,
            record_judgement,
        )

        backups = self._backups
        replicator = self._replicator
        names = [storage.name for storage in self._config.backup.storage]
        return DamageRecorder(
            lambda: read_expectations(backups, replicator.status(), names, self._get_lags()),
            lambda name, judgement: record_judgement(
                backups, name, judgement, replicator.machine.revision, replicator.clock_ms()
            ),
        )

    def open_continuous_backup(self) -> ContinuousBackup:
        """Return the interface for flushing changes, which follows configuration reloads."""
        from ...backup.continuous.flush import ContinuousBackup
        from ...backup.inventory.catalog import open_location

        return ContinuousBackup(
            self._replicator,
            self._backups,
            lambda: self._continuous,
            self._clock,
            _open_locations=lambda: [*map(open_location, self._config.backup.storage)],
        )

    def locate_for_recovery(self, flush: bool, *, needs_all: bool = True) -> ClusterPosition:
        """Return the cluster's generation and revision for a point-in-time recovery.

        If `flush` is set, pending changes are uploaded first. A leader also starts a background
        check for conflicting backup histories, so that such a conflict raises an alert without
        delaying the restore. Without `needs_all`, one destination with the changes is enough.
        """
        if self._scheduler is not None:
            self._scheduler.request_timeline_check()
        return self.open_continuous_backup().locate(flush, _needs_all=needs_all)

    def begin_restore_test(self) -> None:
        """Start a restore test if one is due. Every node calls this periodically."""
        block = self._config.backup
        if self._replicator.machine.is_rehearsal:  # A test would wipe the real staging cluster.
            return
        if has_moved_destinations(self._backups, self._config):
            # With backups enabled, the scheduler updates the records.
            if not block.enabled and self._replicator.status().role == "leader":
                from ...backup.inventory.destination_records import update_destination_records

                node = self._config.node.name
                update_destination_records(self._replicator, self._backups, block.storage, node)
            return
        may_be_due = block.test_restore.enabled or (block.enabled and self._backups.restore_tests())
        if may_be_due or STARTED_TEST.read(self._backups) is not None:
            with self._test_start_lock:
                # A test that began during a shutdown would later count as having killed the node.
                if not self._is_closed:
                    self.restore_tests.begin_due()

    def get_retention_policy(self) -> RetentionPolicy | None:
        """Return the policy to store in a new snapshot, or None if no policy deletes backups."""
        block = self._config.backup
        if not block.enabled:
            return None
        from ...backup.pruning.retention import get_policy_in_force

        destinations = [storage.name for storage in block.storage] or [
            LOCAL_PREFIX + self._config.node.name
        ]
        return get_policy_in_force(
            RetentionPolicy.from_config(block), self._backups.retention_hold(), destinations
        )

    def warn_if_nothing_is_stored(self) -> None:
        """Warn if an embedded standalone node closes before any destination has a snapshot.

        A short script would otherwise upload only change segments, which cannot be restored alone,
        and would never run long enough to raise an alert.
        """
        if self._continuous is None or not self._config._is_from_arguments:
            return
        status = self._replicator.status()
        if len(status.members) > 1 or not is_active_leader(self._replicator):
            return
        try:
            has_snapshot = self._has_stored_snapshot()
        except (HeroctlError, TimeoutError):  # A node whose engine has failed must still close.
            return
        if not has_snapshot:
            log.warning(
                "this node is closing before its first snapshot is stored, so its changes may not "
                "be restorable; call cp.backups.flush() before the program exits"
            )

    def _has_stored_snapshot(self) -> bool:
        """Check whether any destination has a snapshot of this generation."""
        from ...backup.continuous.progress import find_newest_snapshot_at

        if not (lineage := self._replicator.status().lineage):
            return False
        archives = self._backups.archives()
        names = [storage.name for storage in self._config.backup.storage]
        return any(find_newest_snapshot_at(name, archives, lineage[-1].number) for name in names)

    def request_first_snapshot(self) -> bool:
        """Return whether a destination has a snapshot of this generation, and hurry it if not."""
        with suppress(HeroctlError, TimeoutError):  # A joining node has no records yet.
            if self._has_stored_snapshot():
                return True
        if (scheduler := self._scheduler) is not None:
            scheduler.hurry(_HURRY_S)
        return False

    @property
    def has_recent_changes(self) -> bool:
        """Whether the journal has a change, as it does from a restored node's first write on."""
        journal = self._replicator.machine.journal
        return journal is not None and journal.first_change_time_after(0) is not None

    def begin_closing(self) -> None:
        """With `recover`, upload changes now and then every second. This does not block."""
        if (continuous := self._continuous) is not None:
            continuous.begin_closing()

    def store_last_writes(self, gate: WriteGate, timeout_s: float) -> None:
        """Close `gate`, and wait until every destination has this member's writes.

        A failure is logged. Call this only with `recover`, and directly before `close`.
        """
        gate.close()
        if self._continuous is None or self._scheduler is None:
            return
        is_unconfirmed = self._replicator.status().fencing == "unconfirmed"
        if is_unconfirmed and not (gate.has_pending_writes or self.has_recent_changes):
            return  # It has only what it has restored.
        from ...backup.continuous.final_upload import FinalUpload

        self._continuous.begin_closing()  # A reload may have replaced the service.
        self._scheduler.hurry(timeout_s)
        self._final_upload = FinalUpload(self._replicator, self._backups, self._continuous)
        self._final_upload.wait(gate, timeout_s)

    def find_final_revision(self) -> int | None:
        """Return the revision at which a restore of a sole node's latest state would end.

        Return None unless every destination is known to have a snapshot of this generation and
        every write. Call this after `store_last_writes`, `close` and the end of the Raft engine.
        """
        if self._final_progress is None:
            return None
        return self._final_progress.find_final_revision(self._replicator.machine.journal)

    def start_upload(self) -> None:
        """Start to upload pending changes now if this node leads, without waiting for it."""
        if (continuous := self._continuous) is not None:
            continuous.start_upload()

    def close(self, extra_upload_s: float = 0.0) -> None:
        """Stop scheduled backups, continuous backup and restore tests together, and wait for them.

        The final upload may take `extra_upload_s` longer than the usual two seconds.
        """
        self._is_closed = True
        for service in (self._continuous, self._scheduler):
            if service is not None:
                service.stop()
        if self._test_start_lock.acquire(timeout=limit_wait(threading.TIMEOUT_MAX)):
            self._test_start_lock.release()
        if self._restore_tests is not None:
            self._restore_tests.close()
            self._restore_tests = None
        if self._continuous is not None:
            self._continuous.close(extra_upload_s)
            self._continuous = None
        if self._scheduler is not None:
            self._scheduler.close()
            self._scheduler = None
        if self._final_upload is not None and is_active_leader(self._replicator):
            with suppress(HeroctlError, TimeoutError):  # The final revision then stays unknown.
                self._final_progress = self._final_upload.read_progress()
