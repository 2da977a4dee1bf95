"""`heroctl cluster bootstrap`: create a cluster in an empty data directory."""

from __future__ import annotations

from pathlib import Path

import click

from ..local import this_machine
from ..terminal import output


@click.command(
    "bootstrap",
    help="Create a cluster from a handwritten server.yaml. To set up a new machine, "
    "use heroctl init instead. The data directory must be empty, and the destinations must have "
    "no backups of this cluster. Start the server afterward.",
)
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path),
    help="Path to the node's server.yaml (HEROCTL_CONFIG).",
)
@output.add_output_option
def bootstrap_cluster(config_file: Path | None) -> None:
    """Initialize an empty data directory as a single-node cluster."""
    from heroctl_core.crypto.keys import generate_key
    from heroctl_core.node import existing_backups, first_start
    from heroctl_core.node.offline.setup import bootstrap_offline
    from heroctl_core.node.offline.state import read_cluster_id

    machine = this_machine.resolve_local_machine(None, config_file=config_file)
    stopped = machine.describe_stopped_node()
    if machine.config and not stopped.peers and read_cluster_id(stopped.data_dir) is None:
        # Without the cluster key, its members still say who they are.
        key = stopped.load_wrapping_key() or generate_key()
        first_start.refuse_while_members_dial(machine.config, key)
        existing_backups.refuse_beside_backups(machine.config)
    bootstrap_offline(stopped)
    text = (
        f"created cluster {stopped.cluster_name} with node {stopped.node_name}: now start its "
        "server"
    )
    output.print_result(
        {"cluster": stopped.cluster_name, "node": stopped.node_name},
        text=lambda: output.print_line(text),
    )
