"""Decide whether an empty data directory may start a new cluster.

A lost disk looks like a first start, but the old cluster's backups are still at the destinations.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from ..base.clock import rfc3339
from ..base.formatting import shell_quote
from ..config.model import Config
from ..errors import UsageError
from ..raft.datadir.directory import DataDirectory
from ..raft.generations.markers import read_departure_record

if TYPE_CHECKING:
    from ..backup.destination_contents import ListedSnapshot

log = logging.getLogger("heroctl.config")


def check_first_start(
    config: Config, data_dir: DataDirectory, *, alone: bool, bootstrap: bool
) -> str:
    """Check that an empty node may create a cluster, and return any warning to show.

    The warning says that backups of an earlier cluster exist; it is empty if there are none.
    `alone` marks an embedded node, which creates its cluster automatically.

    Raises:
        UsageError: The node is a server without peers and `bootstrap` is not set, or it is set
            although `cluster.bootstrap_expect` is 0.
    """
    joins = data_dir.read_marker("join") is not None or read_departure_record(data_dir) is not None
    if data_dir.header is not None or joins:
        return ""
    if alone:
        return describe_old_backups(config, is_running=True)
    if config.expected_voters == 0:
        if bootstrap:
            raise UsageError(
                "cluster.bootstrap_expect is 0, so this node never creates a cluster at startup",
                hint="create one first with heroctl cluster bootstrap, or remove that setting",
            )
        return ""
    if config.expected_voters == 1 and not bootstrap:
        newest = _find_newest_backup(config)
        backups = f", but {_describe_existing_backups(newest)}" if newest else ""
        raise UsageError(
            f"{data_dir.path} is empty{backups}",
            hint="set up this machine with heroctl init, join or recover. With your own "
            "configuration, for a new cluster: heroctl cluster bootstrap, or start with "
            "--bootstrap, from Python open(..., bootstrap=True); to join one: heroctl cluster "
            "join ADDR; after a loss: heroctl snapshot restore FILE, or --latest",
        )
    return describe_old_backups(config, is_running=True)


def describe_old_backups(config: Config, *, is_running: bool) -> str:
    """Return a warning if backups of an earlier cluster exist, or an empty string."""
    if (newest := _find_newest_backup(config)) is None:
        return ""
    location, old_cluster_id = (
        f"{next(iter(newest.copies))}/{newest.name}",
        newest.parsed.cluster_id,
    )
    # Starting a server would store a backup of the empty cluster next to the existing ones.
    instruction = (
        f": heroctl snapshot restore {shell_quote(location)} --online"
        if is_running
        else " before starting any node: heroctl snapshot restore --latest"
    )
    return (
        f"this is a new, empty cluster, but {_describe_existing_backups(newest)}. "
        f"If that cluster was lost, restore it{instruction} "
        f"--confirm-cluster {shell_quote(old_cluster_id)}"
    )


def _describe_existing_backups(newest: ListedSnapshot) -> str:
    when = rfc3339(newest.parsed.created_ms)
    return f"there are backups of cluster {newest.parsed.cluster}, the newest from {when}"


def _find_newest_backup(config: Config) -> ListedSnapshot | None:
    """Return the newest stored archive of a cluster with this name, if there is one.

    An unreachable destination is logged but does not block the first start.
    """
    if not config.backup.storage:
        return None
    from ..backup.storage.factory import open_storage  # Import the adapters only when needed.
    from .destinations import list_archives

    name = config.cluster.name
    listing = list_archives([open_storage(entry) for entry in config.backup.storage])
    for warning in listing.warnings:
        log.warning("%s: cannot check whether it has backups of cluster %s", warning, name)
    archives = [archive for archive in listing.archives if archive.parsed.cluster == name]
    return max(archives, key=lambda archive: archive.parsed.created_ms, default=None)
