"""Compare a node's backup settings with its earlier ones, and with those of the other members."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from ...config.flatten import compute_config_digest
from ...config.model import Backup, Config
from ...errors import NotApplied
from ...raft.interface import Replicator
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import CONFIG_DIGESTS, HOLD, ORIGIN, REHEARSAL
from ...services.backup_records.record_types import ConfigDigest
from ...state.rows import BACKUPS


def have_backup_settings_changed(before: Config, after: Config) -> bool:
    """Check whether a setting differs that requires a restart of the backup services."""
    return (
        before.backup != after.backup
        or before.drill.may_be_wiped != after.drill.may_be_wiped
        or have_test_settings_changed(before, after)
    )


def have_test_settings_changed(before: Config, after: Config) -> bool:
    """Check whether a running restore test may be using an outdated destination or target."""

    def select(config: Config) -> tuple[object, ...]:
        return config.backup.storage, config.backup.test_restore, config.clusters, config.tls

    return select(before) != select(after)


def has_moved_destinations(backups: Backups, config: Config) -> bool:
    """Check whether the records under a destination's name are still those of another URL."""
    if not (storages := config.backup.storage):
        return False
    # This import is slow.
    from ...backup.inventory.destination_records import list_moved_destinations

    return bool(list_moved_destinations(backups, storages))


class BackupConfigCheck:
    """A check that all members have the same `backup` block. Thread-safe."""

    def __init__(
        self, replicator: Replicator, backups: Backups, get_config: Callable[[], Config]
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._get_config = get_config
        self._cached_digest: tuple[Config, ConfigDigest] | None = None

    def publish_digest(self) -> None:
        """Write this node's digest if the cluster has a different one on record, or none.

        The digest of a default block is published only if the cluster has backup records anyway.
        """
        config = self._get_config()
        machine = self._replicator.machine
        left_by_restore = sum(
            machine.get(BACKUPS, record.name) is not None for record in (HOLD, ORIGIN, REHEARSAL)
        )
        if config.backup == Backup() and machine.count(BACKUPS) <= left_by_restore:
            return
        record = CONFIG_DIGESTS[config.node.name]
        digest = self._get_digest(config)
        if self._replicator.status().leader_id and record.read(self._backups) != digest:
            with suppress(NotApplied):  # The next run tries again.
                record.write(self._backups, digest)

    def find_warnings(self) -> tuple[str, ...]:
        """Return a warning if another node would run backups differently as leader."""
        config = self._get_config()
        node = config.node.name
        if not (differing := ", ".join(self._list_differing_members(config))):
            return ()
        if config._is_from_arguments:
            warning = (
                f"the backup settings of {differing} differ from those of {node}, "
                "and the leader's apply: pass the same values and file paths on every machine"
            )
            return (warning,)
        warning = (
            f"the backup block in server.yaml of {differing} differs from that of "
            f"{node}, and the leader's applies: make them identical, then reload the servers"
        )
        return (warning,)

    def _list_differing_members(self, config: Config) -> list[str]:
        members = self._replicator.status().members
        if config.cluster.shared:
            # A new member has default settings until it has applied the shared configuration.
            if _get_compared_block(config) == Backup():
                return []
            # A member that is down gets the current settings when it returns.
            members = tuple(member for member in members if member.connected)
        names = sorted(member.name for member in members if member.name != config.node.name)
        own = self._get_digest(config)
        digests = {name: CONFIG_DIGESTS[name].read(self._backups) for name in names}
        return [name for name, digest in digests.items() if digest and digest != own]

    def _get_digest(self, config: Config) -> ConfigDigest:
        """Return the digest of `config`. It is cached, because every status request needs it."""
        cached = self._cached_digest
        if cached is None or cached[0] is not config:
            digest = ConfigDigest(digest=compute_config_digest(_get_compared_block(config)))
            cached = self._cached_digest = config, digest
        return cached[1]


def _get_compared_block(config: Config) -> Backup:
    if config.cluster.shared:  # Each node says where it keeps its copy of the key.
        return replace(config.backup, encryption_key_file=())
    return config.backup
