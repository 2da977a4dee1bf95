"""`heroctl cluster join`: make an empty data directory join a cluster at its next start."""

from __future__ import annotations

import click

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import Unreachable

from ..cluster import connection
from ..local import this_machine
from ..terminal import output


@click.command(
    "join",
    help="Join a node with a handwritten server.yaml to a cluster. To set up a new machine, use "
    "heroctl join instead. HOST:PORT is the Raft address of a member. The local data directory "
    "must be empty.",
)
@click.argument("address", metavar="HOST:PORT")
@output.add_output_option
def join_cluster(address: str) -> None:
    """Join the cluster of the member at `address`. A stopped node joins when it starts."""
    try:
        with connection.connect_to_local_node() as client:
            TypedApi(client).join_cluster(address)
        text = f"joining the cluster at {address}"
    except Unreachable:
        from heroctl_core.node.offline.setup import join_offline

        join_offline(this_machine.resolve_local_machine(None).describe_stopped_node(), address)
        text = f"the node will join the cluster at {address} when you start it: heroctl server"
    output.print_result({"joining": address}, text=lambda: output.print_line(text))
