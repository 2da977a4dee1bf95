"""Check backup destinations before `heroctl init` or `heroctl config share` adopts them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ...backup.destination_doctor import Level
from ...backup.inventory.destination_contents import list_stored_archives
from ...backup.naming.names import parse_archive_name
from ...backup.naming.ownership import Owner
from ...backup.storage.factory import open_storage
from ...base.clock import SystemClock
from ...config.destinations import format_destination, format_recover_command
from ...config.model import Config, Storage
from ...errors import PermissionMissing, RecoveryError, StorageDenied, StorageError
from ..doctor.service import INTERACTIVE_RETRY_POLICY, diagnose_backup_destinations


def check_new_destinations(
    config: Config,
    storages: Sequence[Storage],
    key_ids: Sequence[str],
    cluster_id: str | None = None,
    *,
    is_restored: bool = False,
) -> list[str]:
    """Check that the cluster can back up to `storages`, and return warnings about them.

    A cluster that `is_restored` may continue at a destination of the cluster that it replaces.

    Raises:
        StorageError: A destination cannot be written.
        RecoveryError: A destination has only the backups of another cluster with this name.
    """
    owner = Owner(config.cluster.name, cluster_id or "")
    unlisted: list[Storage] = []
    if not is_restored:
        for storage in storages:
            try:
                _refuse_backups_of_namesake(storage, owner)
            except StorageDenied:  # The checks below explain wrong credentials better.
                unlisted.append(storage)
    config = replace(config, backup=replace(config.backup, storage=tuple(storages)))
    names = {storage.name for storage in storages}
    warnings = []
    for finding in diagnose_backup_destinations(config, key_ids, SystemClock(), cluster_id):
        message = f"{finding.subject}: {finding.text}"
        if finding.subject in names and finding.level is Level.FAIL:
            raise StorageError(message, hint=finding.action or None)._with_fault(finding._fault)
        if finding.level is not Level.OK:
            warnings.append(message)
    for storage in unlisted:  # The denial was temporary, and must not hide another cluster.
        _refuse_backups_of_namesake(storage, owner)
    return warnings


def _refuse_backups_of_namesake(storage: Storage, owner: Owner) -> None:
    try:
        names = list_stored_archives(open_storage(storage, INTERACTIVE_RETRY_POLICY))
    except PermissionMissing:
        return  # The credentials are write-only.
    snapshots = [s for s in map(parse_archive_name, names) if s and s.cluster == owner.cluster]
    if snapshots and not any(map(owner.owns, snapshots)):
        raise RecoveryError(
            f"{format_destination(storage)} already has backups of a cluster named {owner.cluster}",
            hint="if that cluster's machines are permanently gone, use "
            f"{format_recover_command(storage)} --key-file KIT --others-destroyed; "
            "otherwise choose another name or destination",
        )
