"""Warn about unreachable peers, an unreachable own address and duplicate node names.

Each node dials every other node and receives on the connections that the others opened. A node that
cannot be reached can therefore still reach its peers, and would just wait. In that case it dials
its own address to see what the peers see. Use this module only from the engine thread.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from ...base.deferred import dataclass
from ...base.formatting import shell_quote
from ...base.recorded_phrases import UNREACHABLE_MEMBER
from ..network.handshake import Hello
from .membership import find_unlisted_members

if TYPE_CHECKING:
    from ..consensus.node import RaftNode
    from ..generations.neighbours import RaftSettings

# Longer than a restart takes.
_GRACE_S: Final = 3.0
_FORGOTTEN_AFTER_S: Final = 15.0

log = logging.getLogger("heroctl.raft")


@dataclass(frozen=True, slots=True)
class _DialFailure:
    """A run of failed connection attempts to one address.

    Attributes:
        reason: The cause to report.
        reason_seen_s: When that cause last occurred.
        since_s: When the first attempt failed.
        at_s: When the last attempt failed.
    """

    reason: str
    reason_seen_s: float
    since_s: float
    at_s: float


class Reachability:
    """Tracks the failed dials and incoming connections of one node."""

    def __init__(self, settings: RaftSettings, address: str) -> None:
        """Track the node that other members reach at `address`."""
        self._settings = settings
        self._address = address
        self._failures: dict[str, _DialFailure] = {}
        self._reported: set[str] = set()  # The peers' addresses that were logged as unreachable.
        self._incoming: set[str] = set()  # The members that have a connection to this node.
        self._reached_s = -math.inf
        self.reaches_itself = False  # Dialing the advertised address reached this process.
        self.listener_warning: str | None = None  # Why no other machine can reach the listener.
        self.warnings: tuple[str, ...] = ()

    def restart_grace_period(self, now_s: float) -> None:
        self._reached_s = now_s

    # -- Transport events

    def record_dial_failure(self, address: str, reason: str, now_s: float) -> None:
        """Record a failed dial.

        If causes alternate, as for a name with two addresses, the first one is kept. Otherwise
        every attempt would log a new warning.
        """
        failure = self._failures.get(address) or _DialFailure(reason, now_s, now_s, now_s)
        if reason == failure.reason or now_s - failure.reason_seen_s >= _GRACE_S:
            failure = replace(failure, reason=reason, reason_seen_s=now_s)
        self._failures[address] = replace(failure, at_s=now_s)

    def record_hello(
        self, address: str | None, remote: Hello, now_s: float, *, is_itself: bool
    ) -> None:
        """Record a hello from the dialed `address`, or from an incoming connection if None."""
        if address is None:
            if not is_itself:
                self._reached_s = now_s
        elif address == self._address and not is_itself:
            self._failures.pop(address, None)
            self.record_dial_failure(
                address, f"a different process ({remote.name}) responds at that address", now_s
            )
        else:
            self._failures.pop(address, None)
            if address in self._reported:
                self._reported.remove(address)
                # This has the level of the warning that it ends, so that one log shows both.
                log.warning("%s is reachable again at %s", remote.name, address)
            if is_itself and address == self._address:
                self.reaches_itself = True

    def on_incoming_opened(self, member_id: str) -> None:
        self._incoming.add(member_id)

    def on_incoming_closed(self, member_id: str) -> None:
        """Record that a peer's last connection to this node has closed."""
        self._incoming.discard(member_id)

    # -- Warnings

    def is_reachable_by_peers(self, now_s: float) -> bool:
        """Check whether a peer has connected, or the grace period is still running."""
        return now_s - self._reached_s < _GRACE_S or bool(self._incoming)

    def update_warnings(
        self, node: RaftNode | None, peers: Mapping[str, Hello], now_s: float
    ) -> None:
        """Recompute `warnings` and log each new one.

        `peers` holds the nodes of the same generation by member id.
        """
        for address, failure in list(self._failures.items()):
            if now_s - failure.at_s > _FORGOTTEN_AFTER_S:
                del self._failures[address]
        warnings = [
            *self._iter_unreachable_peer_warnings(node, peers, now_s),
            *self._iter_own_address_warnings(node, now_s),
        ]
        if node is not None:
            warnings += iter_duplicate_name_warnings(node, self._settings.node_name, peers, now_s)
        for warning in warnings:
            if warning not in self.warnings:
                log.warning("%s", warning)
        self.warnings = tuple(warnings)

    def _iter_unreachable_peer_warnings(
        self, node: RaftNode | None, peers: Mapping[str, Hello], now_s: float
    ) -> Iterator[str]:
        if not self._failures:
            return
        names = _get_names_by_address(node, peers)
        default_name = ""  # A member does not warn about an address without a known node.
        if not _is_member(node):  # Any configured peer could admit this node.
            names |= {address: name for name, address in self._settings.peers.items()}
            default_name = "a member"
        for address, failure in sorted(self._failures.items()):
            name = names.get(address, default_name)
            if name and address != self._address and now_s - failure.since_s >= _GRACE_S:
                advice = self._advise_removal(node, name) if node else ""
                self._reported.add(address)
                yield UNREACHABLE_MEMBER.format(name, address) + f"{failure.reason}{advice}"

    def _advise_removal(self, node: RaftNode, name: str) -> str:
        """Return the end of a warning about a voter that is not among the peers, if it is one.

        Such a voter is not removed automatically, because a list of peers may be incomplete.
        """
        others = node.configuration.without_member(node.member_id, 0).members.values()
        voters = {spec.name: spec.address for spec in others if spec.voter}
        if name not in find_unlisted_members(voters, self._settings.peers):
            return ""
        return (
            ". It is not among this node's peers, but still counts toward the quorum; if it is "
            f"gone for good, run: heroctl cluster remove {shell_quote(name)}"
        )

    def _iter_own_address_warnings(self, node: RaftNode | None, now_s: float) -> Iterator[str]:
        """Yield a warning if no peer can reach this node."""
        if not self._address or self.is_reachable_by_peers(now_s):
            return
        if self.listener_warning and (self._failures or (node is not None and node.connected)):
            yield self.listener_warning
            return
        if failure := self._failures.get(self._address):
            reason = failure.reason
        elif node is not None and node.connected and _is_member(node):
            reason = "no other node connects to it"
        else:
            return
        yield UNREACHABLE_MEMBER.format(self._settings.node_name, self._address) + (
            f"{reason}. Peers get that address from raft.advertise, or from this node's own entry "
            f"in raft.peers; it listens at {self._settings.listen}"
        )


def _is_member(node: RaftNode | None) -> bool:
    return node is not None and node.member_id in node.configuration.members


def _get_names_by_address(node: RaftNode | None, peers: Mapping[str, Hello]) -> dict[str, str]:
    """Return the names of the known nodes by advertised address, except removed members."""
    members = node.configuration.members.values() if node is not None else ()
    removed = node.configuration.removed if node is not None else {}
    names = {hello.address: hello.name for m, hello in peers.items() if m not in removed}
    return names | {m.address: m.name for m in members}


def iter_duplicate_name_warnings(
    node: RaftNode, own_name: str, peers: Mapping[str, Hello], now_s: float
) -> Iterator[str]:
    """Yield warnings about nodes that share a name or are waiting to replace a member."""
    members = node.configuration.members
    by_name = {spec.name: m for m, spec in members.items()}
    recently_heard = {m for m, at_s in node.last_contact_s.items() if now_s - at_s < _GRACE_S}
    alive = node.connected | recently_heard
    running = {m: remote.name for m, remote in peers.items() if m in alive}
    running[node.member_id] = own_name
    waiting = {name for m, name in running.items() if m not in members}
    if not _is_member(node):
        # Its configuration may predate the replacement of another member. It would then advise
        # removing a healthy voter.
        waiting &= {own_name}
    alive_or_self = alive | {node.member_id}
    for name in sorted(waiting):
        predecessor_id = node.configuration.find_predecessor_id(name)
        if predecessor_id is None or predecessor_id in alive_or_self:
            continue
        old_name = members[predecessor_id].name
        predecessor = "the member with that name" if old_name == name else f"member {old_name}"
        warning = (
            f"a new node named {name} will replace {predecessor} once the member has "
            f"been silent for {node.timing.missing_s:g} s, but only if the cluster has a quorum"
        )
        if node.leader_id is not None:
            remove = f"heroctl cluster remove {shell_quote(old_name)}"
            warning += f"; to replace it now, run on a voter: {remove}"
        yield warning
    for member_id, remote in sorted(peers.items()):
        other = node.member_id if remote.name == own_name else by_name.get(remote.name, member_id)
        if other in members and members[other].address == remote.address:
            continue  # The previous process at this address is gone, despite recent contact.
        if other != member_id and member_id in alive and other in alive_or_self:
            yield (
                f"{remote.name} also runs at {remote.address}: two nodes have the same node.name, "
                "but each member needs its own name, also in open(name=...) and connect(name=...). "
                "Rename or stop the newer one; otherwise it will replace the other once that one "
                f"has been silent for {node.timing.missing_s:g} s"
            )
