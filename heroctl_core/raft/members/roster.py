"""The members of the newest configuration, as one node sees them, and whether they are enough."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from ...version import __version__
from ..interface import Member

if TYPE_CHECKING:
    from ..node import RaftNode


def alive(node: RaftNode) -> frozenset[str]:
    """This node and the members that answer it: an open connection says nothing of a process that
    is stopped, or of a host that hangs. To a leader answers of its own term count."""
    now, within = node.clock.monotonic_s(), node.timing.election_timeout_s
    heard = {m for m in node.connected if now - node.heard.get(m, -math.inf) < within}
    if node.leading:
        heard &= node.replication.recently(now, within)
    return frozenset(heard | {node.member_id})


def has_quorum(node: RaftNode) -> bool:
    """See RaftNode.has_quorum."""
    if not node.leading:
        if node.elections.silent_s() < node.timing.election_timeout_s:
            return True
        return node.elections.may_find_leader() and node.configuration.is_quorum(alive(node))
    # Who has just been elected gives everybody that long to answer.
    heard = node.replication.recently(node.clock.monotonic_s(), node.timing.election_timeout_s)
    return node.configuration.is_quorum(heard | {node.member_id})


def members(node: RaftNode) -> tuple[Member, ...]:
    """By member id. How far each is only the leader knows."""
    here = alive(node)
    return tuple(
        Member(
            member_id,
            spec.name,
            spec.address,
            spec.voter,
            connected=member_id in here,
            match_index=_match_index(node, member_id),
            heard_s=_heard_s(node, member_id),
            version=_version(node, member_id),
            leads=member_id == node.leader_id,
            clock_ahead_s=node.clocks.ahead_s(member_id) if member_id in here else None,
        )
        for member_id, spec in sorted(node.configuration.members.items())
    )


def _match_index(node: RaftNode, member_id: str) -> int | None:
    if not node.leading:
        return None
    if member_id == node.member_id:
        return node.log.entries[-1][1]
    return node.core.match_index(member_id)


def _heard_s(node: RaftNode, member_id: str) -> float | None:
    if member_id == node.member_id:
        return 0.0
    at_s = node.heard.get(member_id)
    return None if at_s is None else max(0.0, node.clock.monotonic_s() - at_s)


def _version(node: RaftNode, member_id: str) -> str:
    if member_id == node.member_id:
        return __version__
    met = node.candidates.get(member_id)
    return met.version if met else ""
