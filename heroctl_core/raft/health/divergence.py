"""Detect state divergence and stop a node whose state differs from the majority's.

The leader periodically appends a check entry that changes nothing. Each node that applies it sends
the fingerprints of its state to every member. A majority of voters decides which state is correct.
The leader does not, because it may be the one that diverged, and then all followers would stop.

`apply` updates fingerprints incrementally, so a bit flip in memory is detected when the row is next
written or the next Raft snapshot is verified.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from ...errors import NodeFault
from ..log.entries import CHECK
from ..network import frame_types

if TYPE_CHECKING:
    from ..consensus.node import RaftNode

CHECK_INTERVAL_S: Final = 60.0
# These values are not covered by a table fingerprint but must also match on every node.
_REVISION: Final = "revision"
_AUDIT: Final = "audit log"

Fingerprints = tuple[tuple[str, bytes], ...]  # Sorted (kind, fingerprint) pairs.


class DivergenceDetector:
    """Compares state fingerprints between members. Use only from the engine thread."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self.every_s = CHECK_INTERVAL_S
        self._due_s = 0.0
        self._index = 0  # Index of the last check entry applied on this node.
        self._own_fingerprints: Fingerprints = ()
        # The index and the fingerprints that each member last reported.
        self._reports: dict[str, tuple[int, Fingerprints]] = {}
        self._not_yet_sent: set[str] = set()
        self.warning: str | None = None

    def on_become_leader(self) -> None:
        """Schedule the first state comparison after this node becomes leader."""
        self._due_s = self._node.clock.monotonic_s() + self.every_s

    def append_check_if_due(self, now: float) -> None:
        """Append a log entry that makes all nodes compare their state, if one is due.

        Nothing is appended if no entry was applied since the previous comparison.
        """
        node = self._node
        if now < self._due_s or len(node.configuration.voters) == 1:
            return
        self._due_s = now + self.every_s
        if node.core.applied_index > self._index:
            node.core.append(bytes([CHECK]))

    def record_own_fingerprints(self, index: int) -> None:
        node = self._node
        machine = node.machine
        values = {_REVISION: machine.revision, **machine.fingerprints()}
        fingerprints = {kind: value.to_bytes(32) for kind, value in values.items()}
        fingerprints[_AUDIT] = sha256(machine.audit.head()).digest()
        self._index = index
        self._own_fingerprints = tuple(sorted(fingerprints.items()))
        self._not_yet_sent = set(node.configuration.members) - {node.member_id}

    def exchange_fingerprints(self) -> None:
        """Send the fingerprints to each connected member once, then compare all reports."""
        node = self._node
        for member_id in sorted(self._not_yet_sent & node.connected):
            fingerprints = [list(pair) for pair in self._own_fingerprints]
            node.send(member_id, [frame_types.FINGERPRINTS, self._index, fingerprints])
        self._not_yet_sent -= node.connected
        self._compare_fingerprints()

    def record_member_fingerprints(
        self, sender: str, index: int, fingerprints: Fingerprints
    ) -> None:
        if sender in self._node.configuration.members:
            self._reports[sender] = (index, fingerprints)

    def _compare_fingerprints(self) -> None:
        """Raise NodeFault if a majority of voters agrees on a different state."""
        node = self._node
        voters = node.configuration.voters
        reports = {
            member_id: reported
            for member_id, (index, reported) in self._reports.items()
            if index == self._index and member_id in voters
        }
        if node.member_id in voters:
            reports[node.member_id] = self._own_fingerprints
        self.warning = None
        if not reports or set(reports.values()) == {self._own_fingerprints}:
            return
        fingerprints, votes = Counter(reports.values()).most_common(1)[0]
        names = {m: node.configuration.members[m].name for m in reports}
        if votes < node.configuration.quorum:
            self.warning = (
                f"the states of {_join_names(names.values())} differ at log index {self._index}, "
                "and no majority agrees on one state: save a snapshot of each node before doing "
                "anything else"
            )
        elif fingerprints == self._own_fingerprints:
            others = _join_names(names[m] for m, p in reports.items() if p != fingerprints)
            self.warning = f"{others} had a different state at log index {self._index}"
        else:
            others = _join_names(names[m] for m, p in reports.items() if p == fingerprints)
            difference = _describe_fingerprint_differences(
                self._own_fingerprints, fingerprints, others
            )
            raise NodeFault(
                f"this node's state differs from the majority's at log index {self._index}: "
                f"{difference}",
                hint="restart the node, because its log may be intact; if it stops again, keep "
                "its data directory for a bug report and start it with an empty one to join as a "
                "new member",
            )


def _join_names(names: Iterable[str]) -> str:
    return " and ".join(sorted(names))


def _describe_fingerprint_differences(
    local: Fingerprints, remote: Fingerprints, other_nodes: str
) -> str:
    local_values = dict(local)
    remote_values = dict(remote)
    differences = []
    for kind in sorted(local_values.keys() | remote_values.keys()):
        local_value = local_values.get(kind, bytes(32))
        remote_value = remote_values.get(kind, bytes(32))
        if local_value != remote_value:
            differences.append(
                f"{kind} is {_format_fingerprint(kind, local_value)} here, "
                f"{_format_fingerprint(kind, remote_value)} on {other_nodes}"
            )
    return "; ".join(differences)


def _format_fingerprint(kind: str, value: bytes) -> str:
    return str(int.from_bytes(value)) if kind == _REVISION else value.hex()[:16]
