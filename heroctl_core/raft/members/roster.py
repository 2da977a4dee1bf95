"""The liveness and status of the cluster's members, as seen by one node.

Modes, status tables, metrics and alerts all use the liveness that `get_live_members` defines.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from ...version import __version__
from ..interface import Member, PeerKeys
from ..network.silence import compute_silence_timeout_s

if TYPE_CHECKING:
    from ..consensus.node import RaftNode


def get_live_members(node: RaftNode) -> frozenset[str]:
    """Return the ids of this node and of the members that responded recently.

    An open connection is not enough, because the process may be paused or the host may hang. A
    leader counts only responses in its own term. It must not take a silent voter for a live one
    just after its election, or it could remove a member that the quorum needs.
    """
    now = node.clock.monotonic_s()
    within_s = node.timing.election_timeout_s
    responsive = {
        m for m in node.connected if now - node.last_contact_s.get(m, -math.inf) < within_s
    }
    if node.leading:
        responsive &= node.replication.get_recently_active(now, within_s)
    return frozenset(responsive | {node.member_id})


def is_member_down(node: RaftNode, member_id: str) -> bool:
    """Check whether a member is disconnected or silent for the timeout. Thread-safe.

    The connection to a paused process, or to a dead machine behind a proxy, stays open.
    """
    if member_id == node.member_id:
        return False
    silent_s = node.clock.monotonic_s() - node.last_contact_s.get(member_id, -math.inf)
    timeout_s = compute_silence_timeout_s(node.timing.election_timeout_s)
    return member_id not in node.connected or silent_s > timeout_s


def has_quorum(node: RaftNode) -> bool:
    """Check whether `node` is in contact with a majority; see `RaftNode.has_quorum`."""
    if not node.leading:
        if node.elections.seconds_since_leader_contact() < node.timing.election_timeout_s:
            return True
        if not node.elections.may_find_leader():
            # A majority that elects no leader must not keep refusing a forced bootstrap.
            return False
        return node.configuration.is_quorum(get_live_members(node))
    # A newly elected leader gives every follower one election timeout to respond.
    responsive = node.replication.get_recently_active(
        node.clock.monotonic_s(), node.timing.election_timeout_s
    )
    return node.configuration.is_quorum(responsive | {node.member_id})


def list_members(node: RaftNode) -> tuple[Member, ...]:
    """Return the status of each member, sorted by id. Only the leader knows match indexes."""
    live = get_live_members(node)
    return tuple(
        Member(
            member_id,
            spec.name,
            spec.address,
            spec.voter,
            connected=member_id in live,
            match_index=_get_match_index(node, member_id),
            heard_s=_get_seconds_since_contact(node, member_id),
            version=_get_member_version(node, member_id),
            leads=member_id == node.leader_id,
            clock_ahead_s=node.clocks.get_clock_skew_s(member_id) if member_id in live else None,
            sync_s=node.latency.get_sync_s(member_id),
            rtt_s=node.latency.get_rtt_s(member_id),
        )
        for member_id, spec in sorted(node.configuration.members.items())
    )


def list_peer_keys(node: RaftNode) -> tuple[PeerKeys, ...]:
    """Return the keys of the other members that are connected."""
    return tuple(
        PeerKeys(spec.name, peer.newest_key_id, peer.key_count)
        for member_id, spec in node.configuration.members.items()
        if member_id in node.connected and (peer := node.candidates.get(member_id))
    )


def _get_match_index(node: RaftNode, member_id: str) -> int | None:
    if not node.leading:
        return None
    if member_id == node.member_id:
        return node.log.last_index
    return node.core.match_index(member_id)


def _get_seconds_since_contact(node: RaftNode, member_id: str) -> float | None:
    if member_id == node.member_id:
        return 0.0
    at_s = node.last_contact_s.get(member_id)
    return None if at_s is None else max(0.0, node.clock.monotonic_s() - at_s)


def _get_member_version(node: RaftNode, member_id: str) -> str:
    if member_id == node.member_id:
        return __version__
    candidate = node.candidates.get(member_id)
    return candidate.version if candidate else ""
