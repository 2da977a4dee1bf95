"""The rules that let a majority work alone, each with the rule of release 0.8.0 in its place."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final
from unittest.mock import patch

from heroctl_core.raft.consensus import node as node_module
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations.neighbours import PeerTracker, RaftSettings
from heroctl_core.raft.members import compatibility, roster
from heroctl_core.raft.network.channel import PeerChannel
from heroctl_core.raft.network.handshake import Relation
from heroctl_core.raft.network.silence import SilenceDetector
from heroctl_core.services import reads
from heroctl_core.state.compatibility import OLDEST_SCHEMA

_get_peer_addresses: Final = PeerTracker.get_peer_addresses


def _let_only_the_leader_dial_unknown_peers(
    tracker: PeerTracker,
    settings: RaftSettings,
    own_address: str,
    node: RaftNode | None,
    header: Header | None,
) -> set[str]:
    addresses = _get_peer_addresses(tracker, settings, own_address, node, header)
    if node is None or node.leading:
        return addresses
    members = node.configuration.members
    peers = tracker.get_hellos_by_relation(Relation.PEER)
    known = {*settings.peers.values(), *(spec.address for spec in members.values())}
    if node.member_id not in members:
        known |= {address for peer in peers for address in peer.members}
    unknown = {peer.address for peer in peers if peer.member_id not in members}
    return addresses - (unknown - known)


def _replace_once_per_silence(
    detector: SilenceDetector, member_id: str, outgoing: PeerChannel, now_s: float
) -> bool:
    if member_id not in detector._last_input:
        return False
    received_s, incoming_opened_s = detector._last_input[member_id]
    has_fallen_silent = outgoing.opened_s <= received_s < now_s - detector.timeout_s
    return has_fallen_silent or incoming_opened_s > outgoing.opened_s + detector.timeout_s


def _check_every_write(*arguments: Any, **options: Any) -> object:
    """Check the members' extension versions even if the table already has the version."""
    options["get_table_version"] = lambda _: 0
    return compatibility.find_compatibility_error(*arguments, **options)


MAJORITY_WITHOUT: Final[dict[str, tuple[object, str, object]]] = {
    "majority-schema": (compatibility, "PREVIOUS_RELEASE_SCHEMA", OLDEST_SCHEMA),
    "majority-extensions": (roster, "is_member_down", lambda *_: False),
    "majority-first-write": (node_module, "find_compatibility_error", _check_every_write),
    "majority-dialing": (
        PeerTracker,
        "get_peer_addresses",
        _let_only_the_leader_dial_unknown_peers,
    ),
    "majority-silence": (SilenceDetector, "is_suspect", _replace_once_per_silence),
    "majority-stale-reads": (reads, "require_complete_state", lambda machine: machine),
}


def remove_majority_rule(name: str | None) -> AbstractContextManager[object]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    return nullcontext() if name is None else patch.object(*MAJORITY_WITHOUT[name])
