"""Give the empty data directory of a stopped node its cluster: a new one, or one to join."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from ...base.files.ownership import chown_to_match_owner
from ...config.shared import SharedConfig
from ...errors import (
    RecoveryError,
    UsageError,
)
from ...raft.datadir.directory import DataDirectory
from ...raft.datadir.header import Header
from ...recovery.shared_config import (
    store_initial_shared_config,
)
from .settings import LocalSettings


def join_offline(local: LocalSettings, address: str) -> None:
    """Mark a stopped, empty node to join the member at `address` on its next start.

    Raises Busy, RecoveryError or UsageError.
    """
    with _open_configured_data_dir(local) as (data_dir, _, _):
        data_dir.set_join_address(address)


def bootstrap_offline(
    local: LocalSettings, *, exist_ok: bool = False, shared: SharedConfig | None = None
) -> None:
    """Create a one-member cluster in the empty data directory of a stopped node.

    The node publishes `shared`, sealed with `local.wrapping`, at its first start. With `exist_ok`,
    an earlier bootstrap is kept, and completed if it was interrupted. Raises Busy, RecoveryError or
    UsageError.
    """
    if local.peers:
        raise UsageError(
            f"cannot bootstrap a one-member cluster: raft.peers names {', '.join(local.peers)}",
            hint="start all the nodes instead: peers form their cluster automatically",
        )
    with _open_configured_data_dir(local) as (data_dir, node_name, cluster_name):

        def complete(header: Header) -> None:
            # A node that started before this would run without backups, or find root's files.
            if shared is not None:
                assert local.wrapping is not None
                cluster = header.cluster_id, cluster_name
                store_initial_shared_config(data_dir.path, local.wrapping, shared, cluster)
            chown_to_match_owner(data_dir.path, data_dir.path)

        if data_dir.header is None:
            members = {data_dir.member_id: (node_name, local.address or "")}
            data_dir.bootstrap_cluster(cluster_name, members, before_switch=complete)
        elif exist_ok:
            complete(data_dir.header)
        else:
            raise RecoveryError(
                f"{data_dir.path} already belongs to cluster {data_dir.header.cluster_name}",
                hint="start its node: heroctl server",
            )


@contextmanager
def _open_configured_data_dir(local: LocalSettings) -> Iterator[tuple[DataDirectory, str, str]]:
    """Open or create the data directory, and yield it with the node and cluster names.

    What root has created so far is handed to the directory's owner, who will run the node.
    """
    node_name = local.node_name
    cluster_name = local.cluster_name
    if node_name is None or cluster_name is None:
        raise UsageError(
            "there is no server.yaml to identify this node",
            hint="create one with cluster.name, node.name and raft.listen",
        )
    data_dir = DataDirectory.open(local.data_dir, node_name=node_name, cluster_name=cluster_name)
    with closing(data_dir):
        chown_to_match_owner(data_dir.path, data_dir.path)
        yield data_dir, node_name, cluster_name
