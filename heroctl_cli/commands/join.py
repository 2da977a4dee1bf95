"""`heroctl join`: set up a new member from one address and the cluster key."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import click

from heroctl_core.base.addresses import describe_loopback_alias, is_loopback
from heroctl_core.base.clock import SystemClock
from heroctl_core.config.model import Config
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import BackupKey, combine_keys, expand_keys, list_key_ids
from heroctl_core.errors import RecoveryError, Unreachable, UsageError, WrongKey
from heroctl_core.node.offline.setup import join_offline
from heroctl_core.node.offline.state import DataDirStage, read_cluster_id
from heroctl_core.node.restores.probing import identify_member, probe_peers
from heroctl_core.recovery.facts import ProbedPeer

from ..setup import existing
from ..setup.node_files import add_peers
from ..setup.node_options import NodeOptions, add_default_port, add_node_options
from ..setup.service_check import warn_about_service_backups
from ..terminal import output

_PROBE_ATTEMPTS_MAX: Final = 5  # A busy member can be silent for longer than one probe waits.


@click.command(
    "join",
    help="Set up this machine as a new member of a cluster that uses tls.auto. MEMBER is the "
    "HOST[:PORT] of a running node. Asks for the recovery kit, and writes the key and server.yaml.",
)
@click.argument("member")
@existing.if_needed_option
@add_node_options
@output.add_output_option
def join_as_member(member: str, node: NodeOptions, *, if_needed: bool) -> None:
    files = node.files
    member = add_default_port(member)
    if if_needed and (present := existing.load_existing_config(node)):
        _check_same_cluster(member, present)
        existing.report_unchanged(node, present)
        if node.start:
            warn_about_service_backups(present)
        return
    files.check_usable(DataDirStage.EMPTY)
    claims = identify_member(member)
    cluster = claims.cluster_name
    key_id = claims.key_id
    config = files.check_config(node.build_config(cluster, node.choose_address([member])))
    key = files.load_key(node.read_keys()[-1:])
    if key_id not in list_key_ids([key]):
        raise WrongKey(
            f"cluster {cluster} at {member} uses key {key_id}, but this is key {key.key_id}",
            hint="use the cluster's recovery kit; to write it on a member: heroctl key kit FILE",
        )
    presented = next(each for each in expand_keys([key]) if each.key_id == key_id)
    peer = _probe_member(member, config, [combine_keys(presented, ())])
    if presented != key:
        output.warn(
            f"{member} uses the earlier key {key_id}, which is right only until heroctl key finish "
            "has run: otherwise do not start this node, because that machine is an impostor"
        )
    if peer._key_count > len(list_key_ids([key])):
        output.warn(
            f"{member} has keys that this kit lacks, and that backups may need: "
            "install the whole of the newest recovery kit with heroctl key install KIT"
        )
    _check_no_rival([peer, *_probe_others(peer, config, [key])], config)
    _check_reachable_by(peer.members, config)
    config = add_peers(config, peer.members)

    files.write(key, config, KeyState(key_id, is_tentative=True))
    join_offline(files.describe_node(config, key), member)
    node.start_if_requested()
    summary = f"node {config.node.name} joins cluster {cluster} when its server starts"
    node.print_result(summary, config, ["check that it is a voter: heroctl status"])
    if node.start:
        warn_about_service_backups(config)


def _check_no_rival(running: Iterable[ProbedPeer], config: Config) -> None:
    """Raise UsageError if a running member has the new node's name or address."""
    for peer in running:
        if peer.address == config.raft.advertised:
            raise UsageError(
                f"the member {peer.name} already runs at {peer.address}",
                hint="pass this machine's own address as --address or --advertise",
            )
        if peer.name == config.node.name:
            raise UsageError(
                f"the node at {peer.address} is named {peer.name} too", hint="change --name"
            )


def _check_reachable_by(members: Iterable[str], config: Config) -> None:
    """Raise UsageError if the node would listen on loopback, although no member does."""

    def is_local(address: str) -> bool:
        return is_loopback(address) or describe_loopback_alias(address) is not None

    listen = config.raft.listen
    if is_local(listen) and not config.raft.advertise and not any(map(is_local, members)):
        raise UsageError(
            f"the members cannot reach {listen}, which is a loopback address on this machine",
            hint="pass --address with this machine's network address, or leave the option out",
        )


def _check_same_cluster(member: str, present: Config) -> None:
    """Raise an error unless this machine's node belongs to the cluster of `member`."""
    own_address = present.raft.advertised
    try:
        name = identify_member(member).cluster_name
    except Unreachable as error:
        if member not in (own_address, *present.raft.peers.values()):
            raise
        output.warn(f"{error.message}, so it did not confirm that this node is still a member")
        return
    if name != present.cluster.name:
        raise existing.build_mismatch_error("cluster", present.cluster.name, name)
    keys = existing.load_installed_keys(present)
    peer = _probe_member(member, present, keys)
    own_id = read_cluster_id(present.node.data_dir)
    if own_id not in (None, peer.cluster_id):
        raise existing.build_mismatch_error("cluster id", own_id, peer.cluster_id)
    if existing.is_joining(present):
        running = [peer, *_probe_others(peer, present, keys)]
        own = (present.node.name, own_address)
        _check_no_rival([each for each in running if (each.name, each.address) != own], present)
    elif own_address not in peer.members:
        raise RecoveryError(
            f"this machine is set up, but the cluster at {member} has no member at {own_address}",
            hint="start its server if it is stopped. If it was removed from the cluster, move its "
            "data directory aside and join again",
        )


def _probe_others(peer: ProbedPeer, config: Config, keys: list[BackupKey]) -> list[ProbedPeer]:
    """Return the other members of `peer` that respond. A node may replace one that does not."""
    others = [address for address in peer.members if address != peer.address]
    with suppress(WrongKey):  # A member with an unknown key must not block every join.
        probed = probe_peers(others, config.cluster.name, keys, config, SystemClock())
        return [each for each in probed if each.cluster_id == peer.cluster_id]
    return []


def _probe_member(member: str, config: Config, keys: list[BackupKey]) -> ProbedPeer:
    """Return what `member` reports, after it has proved that it has the key."""
    cluster = config.cluster.name
    for _ in range(_PROBE_ATTEMPTS_MAX):
        peers = probe_peers([member], cluster, keys, config, SystemClock())
        if not any(peer.is_silent for peer in peers):
            break
    for peer in peers:
        if peer.is_silent:
            raise Unreachable(
                f"{member} accepts connections but does not respond",
                hint="try again, or give another member's Raft address",
            )
        if peer.problem:
            raise Unreachable(
                f"{member} did not prove that it has the key: {peer.problem}",
                hint="try again, or give a running member's Raft address, not its API address",
            )
        return peer
    raise Unreachable(
        f"no member of cluster {cluster} responds at {member}",
        hint="give the address of the node on which you ran heroctl init or heroctl recover",
    )


command = join_as_member
