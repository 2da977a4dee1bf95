"""Decide whether an empty data directory may start a new cluster.

A lost disk looks like a first start, but the other members still dial this node, and the old
cluster's backups are still at the destinations.
"""

from __future__ import annotations

import logging

from ..base.clock import SystemClock
from ..base.formatting import shell_quote
from ..catalogue.records.earlier_cluster import EarlierCluster
from ..config.model import Config
from ..crypto.keys import BackupKey
from ..errors import Busy, ConfigError, RecoveryError, UsageError
from ..raft.datadir.directory import DataDirectory
from ..raft.generations.markers import read_departure_record
from .keys.loading import derive_proof_key, read_credentials, read_node_keys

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
        RecoveryError: The members of an existing cluster are dialing this node.
    """
    joins = data_dir.read_marker("join") is not None or read_departure_record(data_dir) is not None
    if data_dir.header is not None or joins:
        return ""
    if config.cluster.recover and config.expected_voters > 0:
        return ""  # The node creates a cluster only if it finds no backups.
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
        earlier = _find_earlier_cluster(config)
        backups = f", but {earlier.describe_backups()}" if earlier else ""
        if config._is_from_arguments:
            raise UsageError(
                f"{data_dir.path} is empty{backups}",
                hint="for a new cluster with only this member, pass bootstrap=True; to form or "
                "join a larger one, list all members in peers; after a loss: heroctl recover URL "
                f"--key-file KIT --data-dir {shell_quote(data_dir.path)}",
            )
        raise UsageError(
            f"{data_dir.path} is empty{backups}",
            hint="set up this machine with heroctl init, join or recover. With your own "
            "configuration, for a new cluster: heroctl cluster bootstrap, or start with "
            "--bootstrap, from Python open(..., bootstrap=True); to join one: heroctl cluster "
            "join ADDR; after a loss: heroctl snapshot restore --latest, or FILE",
        )
    if not config.raft.peers:  # Otherwise the node asks its peers first.
        refuse_while_members_dial(config, read_node_keys(config, data_dir).wrapping)
    return describe_old_backups(config, is_running=True)


def refuse_while_members_dial(config: Config, key: BackupKey, *, is_setup: bool = False) -> None:
    """Raise RecoveryError if an existing cluster still expects a member at this node's address.

    This blocks for less than a second. `is_setup` marks `heroctl init`, whose key may be new, so
    that the members cannot identify themselves.
    """
    from ..raft.network.callers import listen_for_caller  # Only a first start needs these.
    from ..raft.network.probe import ProbeIdentity

    name = config.cluster.name
    address = config.raft.listen
    if address.endswith(":0"):  # No member can know a port that is chosen now.
        return
    try:
        credentials = read_credentials(config, SystemClock(), key)
        proof_keys = {key.key_id: derive_proof_key(key)}
        identity = ProbeIdentity(name, config.node.name, proof_keys, credentials)
        caller = listen_for_caller(address, identity)
    except (Busy, ConfigError):  # The node cannot start either, and will report why.
        return
    if caller is None or not (caller.is_member or is_setup):
        return
    member = shell_quote(caller.address or caller.host)
    join = f"heroctl join {member} --key-file KIT" if is_setup else f"heroctl cluster join {member}"
    whose = f"cluster {name}" if caller.is_member else "a cluster with another key or name"
    raise RecoveryError(
        f"{whose} already exists and expects a member at {address}: its node at "
        f"{caller.address or caller.host} is dialing this machine, so no new cluster was created",
        hint=f"if this machine lost its disk, rejoin: {join}; to use it for a new cluster, first "
        "remove it from the old one: heroctl cluster remove NAME",
    )


def describe_old_backups(config: Config, *, is_running: bool) -> str:
    """Return a warning if backups of an earlier cluster exist, or an empty string."""
    earlier = _find_earlier_cluster(config)
    return "" if earlier is None else earlier.format_warning(is_running=is_running)


def _find_earlier_cluster(config: Config) -> EarlierCluster | None:
    """Return the cluster with this name that has stored the newest snapshot, if there is one.

    An unreachable destination is logged but does not block the first start.
    """
    if not config.backup.storage:
        return None
    from ..backup.storage.factory import open_storage  # Import the adapters only when needed.
    from .backups.destinations import list_archives

    name = config.cluster.name
    listing = list_archives([open_storage(entry) for entry in config.backup.storage])
    for warning in listing.warnings:
        log.warning("%s: cannot check whether it has backups of cluster %s", warning, name)
    snapshots = [archive.parsed for archive in listing.archives if archive.parsed.cluster == name]
    newest = max(snapshots, key=lambda snapshot: snapshot.created_ms, default=None)
    return None if newest is None else EarlierCluster(name, newest.cluster_id, newest.created_ms)
