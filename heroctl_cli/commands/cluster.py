"""`heroctl cluster`: manage cluster membership and leadership."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.base.formatting import format_age, shell_quote
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import NotFound, RecoveryError, Unreachable

from ..backups.old_machines import declare_offline
from ..backups.restores import read_confirmation
from ..backups.status_report import warn_about_holds
from ..cluster import connection
from ..cluster.long_requests import wait_for_node
from ..cluster.names import add_name_argument
from ..local import this_machine
from ..terminal import output
from .cluster_bootstrap import bootstrap_cluster
from .cluster_join import join_cluster

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import MemberJson, StatusJson, TimeSyncJson


@click.command(
    "members",
    help="List the members as seen by the leader. KEY is the newest key that each has loaded, "
    "and MATCH the last log entry that it is known to have.",
)
@connection.add_connection_options
def list_members(addr: str | None) -> None:
    with connection.connect(addr) as client:
        response = connection.allow_stale_reads(client).list_cluster_members()
    for warning in response["warnings"]:
        output.warn(warning)
    output.print_result(response["items"], text=lambda: _print_members(response["items"]))


def _print_members(items: Sequence[MemberJson]) -> None:
    output.print_table(
        [
            "MEMBER",
            "ADDRESS",
            "ROLE",
            "CONNECTED",
            "LAST CONTACT",
            "MATCH",
            "LAG",
            "VERSION",
            "ID",
            "KEY",
        ],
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
                member.get("key_id"),
            ]
            for member in items
        ],
    )


@click.command(
    "transfer-leader",
    help="Transfer leadership to another member. Without NODE, the most up-to-date voter is "
    "chosen.",
)
@add_name_argument("member", "node", required=False)
@connection.add_connection_options
def transfer_leader(addr: str | None, node: str | None) -> None:
    with connection.connect(addr) as client:
        leader = TypedApi(client).transfer_leader(node)
    output.print_result(leader, text=lambda: output.print_line(f"leader: {leader['name']}"))


@click.command(
    "sync-time",
    help="Advance the state time to match the system clocks. The state time is the clock that is "
    "stored in the replicated state.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@connection.add_connection_options
def sync_time(addr: str | None, *, yes: bool) -> None:
    output.confirm("the state time cannot be moved back: are the nodes' clocks correct?", yes=yes)
    with connection.connect(addr) as client:
        result: TimeSyncJson = {"moved_s": client.members.sync_time()}
    moved = format_age(int(result["moved_s"]))
    output.print_result(
        result, text=lambda: output.print_line(f"state time moved forward by {moved}")
    )


@click.command("remove", help="Remove a member by name or id. The removed node shuts down.")
# Members have similar names, so a guess would probably be a healthy one.
@add_name_argument("member", "member", may_guess=False, metavar="NODE|MEMBER-ID")
@click.option(
    "--revoke",
    is_flag=True,
    help="Revoke all certificates of a compromised node, so that it cannot rejoin even with an "
    "empty data directory.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@connection.add_connection_options
def remove_member(addr: str | None, member: str, *, revoke: bool, yes: bool) -> None:
    output.confirm(f"remove member {member}?", yes=yes)
    with connection.connect(addr) as client:
        try:
            client.members.remove(member, revoke=revoke)
        except NotFound as error:
            if name := _find_member_at(member, TypedApi(client).get_status()["members"]):
                removal = f"heroctl cluster remove {shell_quote(name)}"
                options = " --revoke" if revoke else ""
                error.hint = f"to remove the member at that address: {removal}{options}"
            raise
    result = {"removed": member}
    output.print_result(result, text=lambda: output.print_line(f"member {member}: removed"))


def _find_member_at(location: str, members: Sequence[MemberJson]) -> str | None:
    """Return the name of the only member with this address or host, or None."""
    names = []
    for member in members:
        address = member["address"]
        if address and location in (address, address.rpartition(":")[0].strip("[]")):
            names.append(member["name"])
    return names[0] if len(names) == 1 else None


@click.command(
    "resume",
    help="Resume a paused or contested cluster after a restore. This checks again for a "
    "split-brain conflict. If there is none, a cluster restored with --paused starts its backups "
    "and other background work.",
)
@click.option(
    "--others-destroyed",
    is_flag=True,
    help="Declare that the machines from before the restore are permanently gone. Refused if the "
    "destinations show that the cluster still runs or was also recovered elsewhere. A stopped "
    "node in --data-dir makes that check when it starts.",
)
@this_machine.data_dir_option
@connection.add_connection_options
def _resume_cluster(addr: str | None, data_dir: Path | None, *, others_destroyed: bool) -> None:
    try:
        client = connection.connect(addr, data_dir=data_dir)
    except Unreachable:
        is_local = not connection.is_cluster_specified(addr)
        if others_destroyed and is_local and data_dir and declare_offline(data_dir):
            return
        raise
    with client:
        status = wait_for_node(
            client, lambda api: api.resume_cluster(others_destroyed=others_destroyed)
        )
    for warning in status.get("skipped_checks", ()):
        output.warn(warning)
    state = "PAUSED" if status["is_paused"] else status["fencing"]
    text = f"node {status['node']}: {state}"
    output.print_result(status, text=lambda: output.print_line(text))
    warn_about_holds(status)  # A cluster can be paused and unconfirmed, but this ends only one.


@click.command(
    "yield",
    help="Abandon this node's restore and join another generation. NODE is the name of a node in "
    "that generation, or its restore id.",
)
@click.argument("node")
@click.option(
    "--yes", is_flag=True, help="Do not ask for confirmation. Requires --confirm-cluster."
)
@click.option("--confirm-cluster", metavar="NAME", help="Confirm by giving the cluster's name.")
@connection.add_connection_options
def _abandon_restore_and_join(
    addr: str | None, node: str, confirm_cluster: str | None, *, yes: bool
) -> None:
    with connection.connect(addr) as client:
        status = TypedApi(client).get_status()
        _reject_target_in_same_generation(status, node)
        cluster = status["cluster"]
        number = status["generation"]
        question = (
            f"this puts generation {number} of node {status['node']} into quarantine: type the "
            f"cluster's name ({cluster}) to yield"
        )
        entered = read_confirmation(question, cluster, yes=yes, confirm_cluster=confirm_cluster)
        result = TypedApi(client).yield_generation(node, entered)
    output.print_result(result, text=lambda: output.print_line(result["done"]))


def _reject_target_in_same_generation(status: StatusJson, node: str) -> None:
    """Raise RecoveryError if `node` is already a connected member of this node's cluster."""
    for member in status["members"]:
        if member["is_connected"] and node in (member["name"], member["member_id"]):
            raise RecoveryError(
                f"{node} is in the same generation as this node: there is nothing to yield to",
                hint="to find the nodes of other generations, see the warnings of: heroctl status",
            )


command = click.Group(
    "cluster",
    help="Manage cluster membership and leadership.",
    commands=[
        bootstrap_cluster,
        join_cluster,
        list_members,
        remove_member,
        sync_time,
        transfer_leader,
        _resume_cluster,
        _abandon_restore_and_join,
    ],
)
