"""Report the state of a node's backups, for its status, metrics and alerts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from ...config.model import Config
from ...raft.interface import Mode, Replicator
from ...services.backup_records.backup_records import RunState
from ...services.backup_records.backup_store import Backups, read_damage
from ...services.backup_records.declarations import KEY_COPIES
from ...services.backup_records.failed_checks import has_upload_error
from ...state.extensions import SHARED_CONFIG
from ..keys.loading import NodeKeys
from .config_comparison import has_moved_destinations

if TYPE_CHECKING:
    from ...backup.health.lag import LagSummary
    from ...backup.health.protection import Protection
    from ...backup.health.recovery_point import RecoveryPoint
    from ...services.backup_records.damage import DamageFinding
    from .services import BackupServices

_SHARED_ENABLE_HINT: Final = "to turn them on: heroctl config share FILE"
_ARGUMENT_ENABLE_HINT: Final = "to turn them on, pass backup= to open() or connect()"
_LOCAL_ENABLE_HINT: Final = (
    "to turn them on, set backup.enabled and backup.storage in server.yaml, and reload the node"
)


class BackupHealth:
    """The recovery point, lag, failures and key problems of one node's backups.

    The periodic thread calls `refresh_cache`. Any thread may call the rest. Each call fetches the
    services once, because a reload may replace them at any moment.
    """

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        keys: NodeKeys,
        get_services: Callable[[], BackupServices],
        *,
        has_service_data: bool = False,
    ) -> None:
        self._has_service_data = has_service_data
        self._replicator = replicator
        self._backups = backups
        self._keys = keys
        self._get_services = get_services
        self.tested_ms: int | None = None  # Cached by `refresh_cache` for the node status.
        self._has_backup_failed = False  # This is cached in the same way.

    def find_key_problem(self) -> str | None:
        """Return why this node would write no backups as the leader, or None."""
        error = self._keys.find_backup_key_error()
        return None if error is None else error.message

    @property
    def uncopied_key(self) -> str | None:
        """The id of the backup key if no operator has confirmed a copy of it, else None."""
        block = self._get_services().config.backup
        key_id = self._keys.find_backup_key_id()
        if not block.enabled or key_id is None or block.encryption_recipients:
            return None
        return key_id if KEY_COPIES[key_id].read(self._backups) is None else None

    @property
    def has_failed_local_write(self) -> bool:
        """Whether this leader could not write its latest snapshot or change segment to its disk."""
        services = self._get_services()
        writers = (services.scheduler, services.continuous)
        return any(writer.has_failed_local_write for writer in writers if writer is not None)

    @property
    def failures(self) -> Mapping[tuple[str, ...], int]:
        """The number of failed runs and uploads since startup, by destination and reason."""
        scheduler = self._get_services().scheduler
        return {} if scheduler is None else {**scheduler.counters.failures}

    @property
    def phase_durations_s(self) -> Mapping[str, float]:
        """The duration in seconds of each phase of this node's latest backup."""
        scheduler = self._get_services().scheduler
        return {} if scheduler is None else {**scheduler.counters.seconds}

    @property
    def uploaded_bytes(self) -> Mapping[str, int]:
        """The bytes uploaded so far for each upload in progress, by destination."""
        scheduler = self._get_services().scheduler
        return {} if scheduler is None else {**scheduler.counters.sent}

    def get_repaired_losses(self) -> Mapping[str, DamageFinding]:
        """Return the latest loss that self-repair has replaced at each location."""
        scheduler = self._get_services().scheduler
        return {} if scheduler is None else {**scheduler.counters.repaired}

    def get_lag_s(self) -> Mapping[str, float]:
        """Return the age in seconds of the oldest change that each destination is missing.

        The result is empty without continuous backup.
        """
        return {} if (summary := self.lag_summary) is None else summary.seconds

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
        services = self._get_services()
        config = services.config
        protection = self._derive_protection(services)
        point = protection.recovery_point
        is_off = not (config.backup.enabled or self._replicator.machine.is_rehearsal)
        is_known = self._is_known(protection, config)
        if not (is_known or (is_off and self._has_no_destination(config))):
            return None, None
        if is_off and point is not None:
            point = replace(point, enable_hint=_get_enable_hint(config))
        return point, protection.metric_point

    @property
    def lag_summary(self) -> LagSummary | None:
        """The continuous backup lag of all destinations, or None if no changes are uploaded."""
        services = self._get_services()
        if services.continuous is None:
            return None
        protection = self._derive_protection(services)
        if protection.lag is None or self._is_known(protection, services.config):
            return protection.lag
        return replace(protection.lag, is_known=False)

    def _has_no_destination(self, config: Config) -> bool:
        """Return whether no destination is set, and no shared configuration may add one."""
        if config.backup.storage or self._replicator.status().mode is Mode.STARTING:
            return False
        return not (config.cluster.shared and self._replicator.machine.count(SHARED_CONFIG))

    def _is_known(self, protection: Protection, config: Config) -> bool:
        """Return whether the records behind `protection` describe the destinations."""
        from ...backup.health.safety import may_have_unrecorded_backups

        if self._backups._recall_history() is None or has_moved_destinations(self._backups, config):
            return False
        point = protection.safety.recovery_point
        if point.seconds is not None or point.is_lowered:
            return True
        return not may_have_unrecorded_backups(
            self._replicator.status(),
            self._replicator.machine.revision,
            config.backup,
            has_failed=self._has_backup_failed,
        )

    def _derive_protection(self, services: BackupServices) -> Protection:
        """Combine the uploads with the cached evidence and the current damage. Never blocks."""
        from ...backup.health.lag import LagSummary
        from ...backup.health.protection import derive_protection
        from ...backup.health.safety import BackupEvidence

        raft = self._replicator.status()
        storages = services.config.backup.storage
        uploads = None
        if services.continuous is not None:
            uploads = LagSummary(
                services.continuous.lags,
                frozenset(storage.name for storage in storages if storage.offsite),
                self._replicator.time_ms(),
                leads=raft.role == "leader",
                has_leader=raft.leader_id is not None,
            )
        archives, tests = self._backups._recall_history() or ([], [])
        damage = {entry.name: read_damage(self._backups, entry.name) for entry in storages}
        generation = raft.lineage[-1].number if raft.lineage else 0
        evidence = BackupEvidence(generation, archives, damage, tests, self._has_service_data)
        return derive_protection(evidence, storages, uploads, self._replicator.clock_ms())


def _get_enable_hint(config: Config) -> str:
    if config._is_from_arguments:
        return _ARGUMENT_ENABLE_HINT
    return _SHARED_ENABLE_HINT if config.cluster.shared else _LOCAL_ENABLE_HINT
