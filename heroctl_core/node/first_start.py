"""Whether an empty data folder may become a new cluster. A lost disk looks like a first start, but
its backups are still at the destinations."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from ..base.clock import rfc3339
from ..base.formatting import in_command
from ..config.model import Config
from ..errors import UsageError
from ..raft.datadir.directory import DataFolder
from ..raft.generations.markers import promise

if TYPE_CHECKING:
    from ..backup.destination_contents import Found

log = logging.getLogger("heroctl.config")


def check_first_start(config: Config, folder: DataFolder, *, alone: bool, bootstrap: bool) -> str:
    """What an operator has to know if this node makes a new cluster beside the backups of an old
    one; empty when there are none. UsageError for a server without peers that was not told to make
    one. `alone`: an embedded node, which does it by itself."""
    joins = folder.mark("join") is not None or promise(folder) is not None
    if folder.header is not None or alone or joins:
        return ""
    if config.expected_voters == 1 and not bootstrap:
        newest = _newest_backup(config)
        raise UsageError(
            f"{folder.path} is empty{f', but {_there_are(newest)}' if newest else ''}",
            hint="for a new cluster: heroctl cluster bootstrap, or start with --bootstrap, from "
            "Python open(..., bootstrap=True); to join one: heroctl cluster join ADDR; after a "
            "loss: heroctl snapshot restore FILE, or --latest",
        )
    return old_backups(config, is_running=True)


def old_backups(config: Config, *, is_running: bool) -> str:
    """The warning for a new cluster beside the backups of an old one; empty when there are none."""
    if (newest := _newest_backup(config)) is None:
        return ""
    stored, old = f"{next(iter(newest.copies))}/{newest.name}", newest.says.cluster_id
    # A server would put a backup of the empty cluster beside the others.
    way = (
        f": heroctl snapshot restore {in_command(stored)} --online"
        if is_running
        else " before any start: heroctl snapshot restore --latest"
    )
    return (
        f"this cluster is a new, empty one, but {_there_are(newest)}. If that was lost, bring it "
        f"back{way} --confirm-cluster {in_command(old)}"
    )


def _there_are(newest: Found) -> str:
    when = rfc3339(newest.says.created_ms)
    return f"there are backups of cluster {newest.says.cluster}, the newest of {when}"


def _newest_backup(config: Config) -> Found | None:
    """That of a cluster of this name at the destinations. One that cannot be asked stops no first
    start, but the log has it."""
    if not config.backup.storage:
        return None
    from ..backup.storage.factory import open_storage  # the adapters of destinations
    from .destinations import list_archives

    name = config.cluster.name
    listing = list_archives([open_storage(each) for each in config.backup.storage])
    for warning in listing.warnings:
        log.warning("%s: nobody knows whether it has backups of cluster %s", warning, name)
    found = [archive for archive in listing.archives if archive.says.cluster == name]
    return max(found, key=lambda archive: archive.says.created_ms, default=None)
