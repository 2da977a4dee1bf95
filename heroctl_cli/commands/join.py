"""`heroctl join`: set up a new member from one address and the cluster's key."""

from __future__ import annotations

import click

from heroctl_core.base.clock import SystemClock
from heroctl_core.config.model import Config
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Unreachable, UsageError, WrongKey
from heroctl_core.node import offline
from heroctl_core.node.probing import identify_member, probe_peers

from ..setup.node_files import add_peers
from ..setup.node_options import NodeOptions, add_default_port, add_node_options
from ..terminal import output


@click.command(
    "join",
    help="Set up this machine as a new member of a cluster that uses tls.auto. MEMBER is the "
    "HOST[:PORT] of a running node. Asks for the cluster's key, and writes it and server.yaml.",
)
@click.argument("member")
@add_node_options
@output.add_output_option
def join_as_member(member: str, node: NodeOptions) -> None:
    files, member = node.files, add_default_port(member)
    files.check_usable(offline.DataDirStage.EMPTY)
    claims = identify_member(member)
    cluster, key_id = claims.cluster_name, claims.key_id
    config = files.check_config(node.build_config(cluster, node.choose_address([member])))
    key = files.load_key(node.key_file)
    if key.key_id != key_id:
        raise WrongKey(
            f"cluster {cluster} at {member} uses key {key_id}, but this is key {key.key_id}",
            hint="use the cluster's recovery kit; to write it on a member: heroctl key kit FILE",
        )
    config = add_peers(config, _fetch_member_addresses(member, config, key))

    files.write(key, config)
    offline.join(files.describe_node(config, key), member)
    node.start_if_requested()
    summary = f"node {config.node.name} joins cluster {cluster} when its server starts"
    node.print_result(summary, config, ["check that it is a voter: heroctl status"])


def _fetch_member_addresses(member: str, config: Config, key: BackupKey) -> tuple[str, ...]:
    """Return the Raft addresses of the cluster, after `member` has proved that it has the key."""
    cluster = config.cluster.name
    for peer in probe_peers([member], cluster, [key], config, SystemClock()):
        if peer.problem:
            raise Unreachable(
                f"{member} did not prove that it has the key: {peer.problem}",
                hint="give a running member's Raft address, not its API address",
            )
        if peer.name == config.node.name:
            raise UsageError(f"the node at {member} is named {peer.name} too", hint="change --name")
        return peer.members
    raise Unreachable(
        f"no member of cluster {cluster} responds at {member}",
        hint="give the address of the node on which you ran heroctl init or heroctl recover",
    )


command = join_as_member
