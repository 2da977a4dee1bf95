"""Run a node's backup services, and restart them when the configuration changes."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from ...base.clock import Clock
from ...base.deadlines import limit_wait
from ...catalogue.records.active_leader import is_active_leader
from ...catalogue.records.backup_records import LOCAL_PREFIX, RunState
from ...catalogue.records.backup_store import Backups, read_damage
from ...catalogue.records.declarations import (
    CONFIG_DIGESTS,
    HOLD,
    KEY_COPIES,
    ORIGIN,
    REHEARSAL,
    STARTED_TEST,
)
from ...catalogue.records.failed_checks import has_upload_error
from ...catalogue.records.record_types import ConfigDigest
from ...catalogue.rotation import KeyringSource
from ...catalogue.write_gate import WriteGate
from ...config.flatten import compute_config_digest
from ...config.model import Backup, Config
from ...config.retention_policy import RetentionPolicy
from ...errors import HeroctlError, NotApplied
from ...raft.datadir.directory import DataDirectory
from ...raft.interface import Mode, Replicator
from ...state.extensions import SHARED_CONFIG
from ...state.rows import BACKUPS
from ..keys.loading import NodeKeys
from ..keys.warnings import list_key_warnings

if TYPE_CHECKING:
    from ...backup.conflicts.timeline_monitor import Advance
    from ...backup.continuous.final_upload import FinalProgress, FinalUpload
    from ...backup.continuous.flush import ContinuousBackup
    from ...backup.continuous.service import ContinuousBackupService
    from ...backup.health.damage_recorder import DamageRecorder
    from ...backup.health.lag import DestinationLag, LagSummary
    from ...backup.health.protection import Protection
    from ...backup.health.recovery_point import RecoveryPoint
    from ...backup.runs.save import SnapshotSaver
    from ...backup.runs.scheduler import Scheduler
    from ...catalogue.records.damage import DamageFinding
    from ...recovery.selftest.restore_tests import RestoreTests
    from ...values.backups import ClusterPosition

_HURRY_S: Final = 1.0  # This bridges the pauses of a caller that polls.
_SHARED_ENABLE_HINT: Final = "to turn them on: heroctl config share FILE"
_ARGUMENT_ENABLE_HINT: Final = "to turn them on, pass backup= to open() or connect()"
_LOCAL_ENABLE_HINT: Final = (
    "to turn them on, set backup.enabled and backup.storage in server.yaml, and reload the node"
)

log: Final = logging.getLogger("heroctl.backup")


class NodeBackups:
    """The backup services of one node, kept in line with the latest configuration.

    Use it from one thread. Only `find_config_warnings`, `restore_tests` and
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
        self.tested_ms: int | None = None  # Cached by `refresh_cache` for the node status.
        self._has_backup_failed = False  # This is cached in the same way.
        self._config = config
        # A program that embeds the node may change its working directory before a restore test.
        self._key_files = tuple(path.absolute() for path in config.backup.encryption_key_file)
        self._config_check = self._create_backup_config_comparison()
        if self._is_continuous_enabled:
            replicator.machine.ensure_journal()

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
        if failed_to_start or _get_backup_settings(config) != _get_backup_settings(self._config):
            self.close()
            if self._config.backup.enabled:
                from .assembly import mark_former_destinations  # This import is slow.

                mark_former_destinations(self._replicator, self._config, config.backup.storage)
            self._config = config
            self._config_check = self._create_backup_config_comparison()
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
        if self._has_moved_destinations():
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

    def publish_config_digest(self) -> None:
        """Record a digest of this node's backup settings for other nodes to compare."""
        self._config_check.publish_digest()

    def find_config_warnings(self) -> tuple[str, ...]:
        """Warn if other nodes have different backup settings, or a key change is unfinished."""
        peers = self._replicator.status()._peer_keys
        # A new member has default settings until it has applied the shared configuration.
        is_default = replace(self._config.backup, encryption_key_file=()) == Backup()
        is_waiting = self._config.cluster.shared and is_default
        differences = () if is_waiting else self._config_check.find_warnings()
        return (*differences, *list_key_warnings(self._keys, peers))

    def find_key_problem(self) -> str | None:
        """Return why this node would write no backups as the leader, or None."""
        error = self._keys.find_backup_key_error()
        return None if error is None else error.message

    @property
    def uncopied_key(self) -> str | None:
        """The id of the backup key if no operator has confirmed a copy of it, else None."""
        block = self._config.backup
        key_id = self._keys.find_backup_key_id()
        if not block.enabled or key_id is None or block.encryption_recipients:
            return None
        return key_id if KEY_COPIES[key_id].read(self._backups) is None else None

    @property
    def has_failed_local_write(self) -> bool:
        """Whether this leader could not write its latest snapshot or change segment to its disk."""
        services = (self._scheduler, self._continuous)
        return any(service.has_failed_local_write for service in services if service is not None)

    @property
    def failures(self) -> Mapping[tuple[str, ...], int]:
        """The number of failed runs and uploads since startup, by destination and reason."""
        return {} if self._scheduler is None else {**self._scheduler.counters.failures}

    @property
    def phase_durations_s(self) -> Mapping[str, float]:
        """The duration in seconds of each phase of this node's latest backup."""
        return {} if self._scheduler is None else {**self._scheduler.counters.seconds}

    @property
    def uploaded_bytes(self) -> Mapping[str, int]:
        """The bytes uploaded so far for each upload in progress, by destination."""
        return {} if self._scheduler is None else {**self._scheduler.counters.sent}

    def get_repaired_losses(self) -> Mapping[str, DamageFinding]:
        """Return the latest loss that self-repair has replaced at each location."""
        return {} if (scheduler := self._scheduler) is None else {**scheduler.counters.repaired}

    def get_lag_s(self) -> Mapping[str, float]:
        """Return the age in seconds of the oldest change that each destination is missing.

        The result is empty without continuous backup.
        """
        return {} if (outlook := self.lag_summary) is None else outlook.seconds

    def refresh_cache(self) -> None:
        """Cache the backup records that `find_recovery_points` and `tested_ms` need.

        Reading the records requires the engine, but a status request must return immediately even
        if the engine hangs.
        """
        copies = (copy for archive in self._backups.archives() for copy in archive.copies.values())
        has_run_failed = any(run.state is RunState.FAILED for run in self._backups.runs())
        self._has_backup_failed = has_run_failed or any(map(has_upload_error, copies))
        self.tested_ms = self._backups.tested_ms()

    def find_recovery_points(self) -> tuple[RecoveryPoint | None, RecoveryPoint | None]:
        """Return the data that a site loss would cost now, for the status and for the metric.

        Each is None if it is unknown. They are available with or without continuous backup.
        """
        protection = self._derive_protection()
        point = protection.recovery_point
        is_off = not (self._config.backup.enabled or self._replicator.machine.is_rehearsal)
        is_known = self._is_known(protection.safety.recovery_point)
        if not (is_known or (is_off and self._has_no_destination())):
            return None, None
        if is_off and point is not None:
            point = replace(point, enable_hint=self._get_enable_hint())
        return point, protection.metric_point

    def _get_enable_hint(self) -> str:
        if self._config._is_from_arguments:
            return _ARGUMENT_ENABLE_HINT
        return _SHARED_ENABLE_HINT if self._config.cluster.shared else _LOCAL_ENABLE_HINT

    def _has_no_destination(self) -> bool:
        """Return whether no destination is set, and no shared configuration may add one."""
        if self._config.backup.storage or self._replicator.status().mode is Mode.STARTING:
            return False
        return not (self._config.cluster.shared and self._replicator.machine.count(SHARED_CONFIG))

    @property
    def lag_summary(self) -> LagSummary | None:
        """The continuous backup lag of all destinations, or None if no changes are uploaded."""
        if self._continuous is None:
            return None
        protection = self._derive_protection()
        if protection.lag is None or self._is_known(protection.safety.recovery_point):
            return protection.lag
        return replace(protection.lag, is_known=False)

    def _is_known(self, point: RecoveryPoint) -> bool:
        """Return whether the records from which `point` was derived describe the destinations."""
        from ...backup.health.safety import may_have_unrecorded_backups

        if self._backups._recall_history() is None or self._has_moved_destinations():
            return False
        if point.seconds is not None or point.is_lowered:
            return True
        return not may_have_unrecorded_backups(
            self._replicator.status(),
            self._replicator.machine.revision,
            self._config.backup,
            has_failed=self._has_backup_failed,
        )

    def _has_moved_destinations(self) -> bool:
        if not (storages := self._config.backup.storage):
            return False
        # This import is slow.
        from ...backup.inventory.destination_records import list_moved_destinations

        return bool(list_moved_destinations(self._backups, storages))

    def _derive_protection(self) -> Protection:
        """Combine the uploads with the cached evidence and the current damage. Never blocks."""
        from ...backup.health.lag import LagSummary
        from ...backup.health.protection import derive_protection
        from ...backup.health.safety import BackupEvidence

        raft = self._replicator.status()
        storages = self._config.backup.storage
        uploads = None
        if (continuous := self._continuous) is not None:
            uploads = LagSummary(
                continuous.lags,
                frozenset(storage.name for storage in storages if storage.offsite),
                self._replicator.time_ms(),
                leads=raft.role == "leader",
                has_leader=raft.leader_id is not None,
            )
        archives, tests = self._backups._recall_history() or ([], [])
        damage = {entry.name: read_damage(self._backups, entry.name) for entry in storages}
        evidence = BackupEvidence(
            raft.lineage[-1].number if raft.lineage else 0, archives, damage, tests
        )
        return derive_protection(evidence, storages, uploads, self._replicator.clock_ms())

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

    def _create_backup_config_comparison(self) -> BackupConfigCheck:
        block = self._config.backup
        name = self._config.node.name
        is_default = block == Backup()
        if self._config.cluster.shared:  # Each node says where it keeps its copy of the key.
            block = replace(block, encryption_key_file=())
        return BackupConfigCheck(
            self._replicator,
            self._backups,
            name,
            compute_config_digest(block),
            is_default=is_default,
            is_shared=self._config.cluster.shared,
            is_from_arguments=self._config._is_from_arguments,
        )


def _get_backup_settings(config: Config) -> tuple[object, ...]:
    """Return the parts of the configuration that backups and restore tests depend on."""
    return config.backup, config.clusters, config.tls, config.drill.may_be_wiped


class BackupConfigCheck:
    """A check that all nodes have the same `backup:` block in server.yaml.

    Call `publish_digest` from one thread only. `find_warnings` is thread-safe.
    """

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        node: str,
        digest: str,
        *,
        is_default: bool,
        is_shared: bool = False,
        is_from_arguments: bool = False,
    ) -> None:
        """Store `digest`, the hash of this node's `backup:` block.

        The digest of a default block is published only if the cluster has backup records anyway.
        """
        self._replicator = replicator
        self._backups = backups
        self._node = node
        self._block = ConfigDigest(digest=digest)
        self._is_default = is_default
        self._is_shared = is_shared
        self._is_from_arguments = is_from_arguments

    def publish_digest(self) -> None:
        """Write this node's digest if the cluster has a different one on record, or none."""
        machine = self._replicator.machine
        left_by_restore = sum(
            machine.get(BACKUPS, record.name) is not None for record in (HOLD, ORIGIN, REHEARSAL)
        )
        if self._is_default and machine.count(BACKUPS) <= left_by_restore:
            return
        record = CONFIG_DIGESTS[self._node]
        if self._replicator.status().leader_id and record.read(self._backups) != self._block:
            with suppress(NotApplied):  # The write fails while an older release is in the cluster.
                record.write(self._backups, self._block)

    def find_warnings(self) -> tuple[str, ...]:
        """Return a warning if another node would run backups differently as leader."""
        members = self._replicator.status().members
        if self._is_shared:  # A member that is down gets the current settings when it returns.
            members = tuple(member for member in members if member.connected)
        names = sorted(member.name for member in members if member.name != self._node)
        digests = {name: CONFIG_DIGESTS[name].read(self._backups) for name in names}
        differing = [name for name, block in digests.items() if block and block != self._block]
        if not differing:
            return ()
        if self._is_from_arguments:
            warning = (
                f"the backup settings of {', '.join(differing)} differ from those of {self._node}, "
                "and the leader's apply: pass the same values and file paths on every machine"
            )
            return (warning,)
        warning = (
            f"the backup block in server.yaml of {', '.join(differing)} differs from that of "
            f"{self._node}, and the leader's applies: make them identical, then reload the servers"
        )
        return (warning,)
