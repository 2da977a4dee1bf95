"""`heroctl cluster`: the members of the cluster."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from heroctl_core.base.formatting import age
from heroctl_core.client.http_client import path_of, with_query
from heroctl_core.errors import RecoveryError, Unreachable

from ..backups.restores import typed_name
from ..cluster import connection, local
from ..cluster.names import name_argument
from ..terminal import output


@click.command("members", help="The members, as the leader sees them.")
@connection.online
def members(addr: str | None) -> None:
    with connection.connect(addr) as client:
        told = connection.read(client, path_of("cluster", "members")).body
    for warning in told.get("warnings", ()):  # an older node has none
        output.warn(warning)
    output.emit(told["items"], text=lambda: _table(told["items"]))


def _table(found: Sequence[dict[str, Any]]) -> None:
    output.table(
        ["MEMBER", "ADDRESS", "ROLE", "CONNECTED", "HEARD", "MATCH", "LAG", "VERSION", "ID"],
        [
            [
                member["name"],
                member["address"],
                "leader" if member["is_leader"] else member["role"],
                member["is_connected"],
                None if member["heard_s"] is None else f"{member['heard_s']:.1f} s",
                member["match_index"],
                member["lag"],
                member["version"],
                member["member_id"],
            ]
            for member in found
        ],
    )


@click.command("transfer-leader", help="Let NODE lead, or the most caught-up voter.")
@name_argument("member", "node", required=False)
@connection.online
def transfer_leader(addr: str | None, node: str | None) -> None:
    with connection.connect(addr) as client:
        path = path_of("cluster", "transfer-leader")
        leader = client.write("POST", path, {"to": node}, retry=False).body
    output.emit(leader, text=lambda: output.line(f"leader: {leader['name']}"))


@click.command("sync-time", help="Move the state's time forward to the clocks.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@connection.online
def sync_time(addr: str | None, *, yes: bool) -> None:
    output.confirm("the state's time cannot be moved back: are the nodes' clocks right?", yes=yes)
    with connection.connect(addr) as client:
        result = client.write("POST", path_of("cluster", "sync-time"), {}, retry=False).body
    moved = age(int(result["moved_s"]))
    output.emit(result, text=lambda: output.line(f"state time moved forward by {moved}"))


@click.command("remove", help="Remove a member, by name or id; its node stops itself.")
@name_argument("member", "member", metavar="NODE|MEMBER-ID")
@click.option(
    "--revoke",
    is_flag=True,
    help="It is in other hands: refuse every certificate that it had, also with an empty folder.",
)
@click.option("--yes", is_flag=True, help="Do not ask.")
@connection.online
def remove(addr: str | None, member: str, *, revoke: bool, yes: bool) -> None:
    output.confirm(f"remove member {member}?", yes=yes)
    path = with_query(path_of("cluster", "members", member), {"revoke": revoke or None})
    with connection.connect(addr) as client:
        done = client.write("DELETE", path, retry=False).body
    output.emit(done, text=lambda: output.line(f"member {member}: removed"))


@click.command(
    "join", help="Let this machine's node join a cluster. Its data folder must be empty."
)
@click.argument("address", metavar="HOST:PORT")
@output.output_option
def join(address: str) -> None:
    """ADDRESS is the Raft address of a member. A node that does not run joins at its next start."""
    try:
        with connection.connect_here() as client:
            client.write("POST", path_of("cluster", "join"), {"address": address}, retry=False)
        text = f"joining the cluster of {address}"
    except Unreachable:
        from heroctl_core.node import offline

        offline.join(local.resolve(None).stopped(), address)
        text = f"the node joins the cluster of {address} when it is started: heroctl server"
    output.emit({"joining": address}, text=lambda: output.line(text))


@click.command("bootstrap", help="Make a new cluster of this machine's node alone.")
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path),
    help="The node's server.yaml (HEROCTL_CONFIG).",
)
@output.output_option
def bootstrap(config_file: Path | None) -> None:
    """Its data folder has to be empty, and the node is started afterwards."""
    from heroctl_core.node import first_start, offline

    machine = local.resolve(None, config_file=config_file)
    offline.bootstrap(here := machine.stopped())
    if machine.config and (warning := first_start.old_backups(machine.config, is_running=False)):
        output.warn(warning)
    text = f"cluster {here.cluster_name} is made of node {here.node_name}: start its server"
    output.emit(
        {"cluster": here.cluster_name, "node": here.node_name}, text=lambda: output.line(text)
    )


@click.command(
    "resume",
    help="Let a restored cluster go on. It looks again whether it is contested; one that is not, "
    "but was restored with --paused, does its backups and the like from now on.",
)
@click.option(
    "--others-destroyed",
    is_flag=True,
    help="The nodes of the generation before the restore will never come back.",
)
@connection.online
def _resume(addr: str | None, *, others_destroyed: bool) -> None:
    with connection.connect(addr) as client:
        body = {"others_destroyed": others_destroyed}
        status = client.write("POST", path_of("cluster", "resume"), body, retry=False).body
    how = "PAUSED" if status["is_paused"] else status["fencing"]
    text = f"node {status['node']}, generation {status['generation']}: {how}"
    output.emit(status, text=lambda: output.line(text))


@click.command(
    "yield", help="Give this node's restore up. It joins that of NODE: a name or a restore id."
)
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not ask; needs --confirm-cluster.")
@click.option("--confirm-cluster", metavar="NAME", help="The cluster's name, as typed by you.")
@connection.online
def _yield(addr: str | None, node: str, confirm_cluster: str | None, *, yes: bool) -> None:
    with connection.connect(addr) as client:
        status = client.get(path_of("status")).body
        _refuse_own(status, node)
        cluster, number = status["cluster"], status["generation"]
        question = (
            f"this puts generation {number} of node {status['node']} into quarantine: type the "
            f"cluster's name ({cluster}) to yield"
        )
        typed = typed_name(question, cluster, yes=yes, given=confirm_cluster)
        body = {"to": node, "confirm_cluster": typed}
        done = client.write("POST", path_of("cluster", "yield"), body, retry=False).body
    output.emit(done, text=lambda: output.line(done["done"]))


def _refuse_own(status: dict[str, Any], node: str) -> None:
    """RecoveryError, before anything is asked, for a member that this node is connected to."""
    for member in status["members"]:
        if member["is_connected"] and node in (member["name"], member["member_id"]):
            raise RecoveryError(
                f"{node} is in this generation: nothing to give up",
                hint="a node of another generation is named by the warnings of: heroctl status",
            )


command = click.Group(
    "cluster",
    help="The members of the cluster.",
    commands=[bootstrap, join, members, remove, sync_time, transfer_leader, _resume, _yield],
)
