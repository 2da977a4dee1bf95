"""The invariants that must hold while restores create and replace generations.

- Within one generation, the usual Raft invariants hold (tests/harness/simulation/invariants.py).
- Once a generation is confirmed by counting members, no earlier generation acknowledges or commits
  anything.
- At most one of two forks is confirmed by counting members.
- Every write acknowledged in the surviving generation is present. Every write acknowledged in
  another generation is on some disk.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.generations import markers

from .invariants import Invariants, Violation

if TYPE_CHECKING:
    from .member import Disk, Member

Lineage = tuple[str, ...]  # Restore ids.


class Acknowledged(NamedTuple):
    """A write that was acknowledged to a client as durable."""

    job: str
    request_id: bytes
    lineage: Lineage


@dataclass(slots=True)
class GenerationChecks:
    """The observations of one run and the checks on them."""

    writes: list[Acknowledged] = field(default_factory=list)
    # The parent's commit index at the time of confirmation, by lineage.
    confirmed: dict[Lineage, int] = field(default_factory=dict)
    # Set once an operator abandons a generation, whose nodes then count for others too.
    decided: bool = False
    _raft: dict[str, Invariants] = field(default_factory=dict)  # By restore id.
    _committed: dict[Lineage, int] = field(default_factory=dict)
    _restore_id_by_node: dict[int, str] = field(default_factory=dict)  # By id(node).
    _violation: str | None = None

    def record_acknowledgement(self, job: str, request_id: bytes, lineage: Lineage) -> None:
        """Record that a write was just acknowledged to a client."""
        self.writes.append(Acknowledged(job, request_id, lineage))
        if child := self._find_confirmed_descendant(lineage):
            self._violation = (
                f"{_format_lineage(lineage)} acknowledged after "
                f"{_format_lineage(child)} was confirmed"
            )

    def forget(self, node: RaftNode) -> None:
        """Forget a stopped node, because another object may reuse its id()."""
        if restore_id := self._restore_id_by_node.pop(id(node), None):
            self._raft[restore_id].forget(node)

    def check_step(self, members: Iterable[Member]) -> None:
        """Check the invariants. Call this after every simulation step."""
        by_id: dict[str, list[RaftNode]] = {}
        for member in members:
            if member.node is not None and member.lineage:
                by_id.setdefault(member.lineage[-1], []).append(member.node)
                self._restore_id_by_node[id(member.node)] = member.lineage[-1]
                self._record_commit(member.lineage, member.node.core.commit_index)
                self._record_confirmation(member)
        for restore_id, nodes in by_id.items():
            self._raft.setdefault(restore_id, Invariants()).check(nodes)
        if self._violation is not None:
            raise Violation(self._violation)

    def _record_commit(self, lineage: Lineage, index: int) -> None:
        before = self._committed.get(lineage, 0)
        if index > before:
            self._committed[lineage] = index
            if child := self._find_confirmed_descendant(lineage):
                self._violation = (
                    f"{_format_lineage(lineage)} committed after "
                    f"{_format_lineage(child)} was confirmed"
                )

    def _record_confirmation(self, member: Member) -> None:
        lineage = member.lineage
        folder = member.directory
        assert folder is not None
        if (
            len(lineage) == 1
            or lineage in self.confirmed
            or folder.read_marker("confirmed") is not None
        ):
            return
        if not markers.is_confirmed(folder):
            return
        for other in self.confirmed:
            forks = other[: len(lineage)] != lineage and lineage[: len(other)] != other
            if forks and not self.decided:
                self._violation = (
                    f"both {_format_lineage(lineage)} and its fork "
                    f"{_format_lineage(other)} are confirmed"
                )
        self.confirmed[lineage] = self._committed.get(lineage[:-1], 0)

    def _find_confirmed_descendant(self, lineage: Lineage) -> Lineage | None:
        longer = (c for c in self.confirmed if len(c) > len(lineage))
        return next((c for c in longer if c[: len(lineage)] == lineage), None)

    def has_converged(self, members: Iterable[Member]) -> bool:
        """Check whether all members serve the same generation and have its whole log."""
        members = list(members)
        nodes = [m.node for m in members if m.node is not None]
        leaders = [node for node in nodes if node.leading and node.has_quorum()]
        if len(nodes) < len(members) or len(leaders) != 1:
            return False
        last = leaders[0].log.entries[-1][1]
        return (
            len({m.lineage for m in members}) == 1
            and all(n.core.applied_index == last and n.may_vote for n in nodes)
            and leaders[0].configuration.voters == {n.member_id for n in nodes}
        )

    def check_end(self, members: Iterable[Member]) -> None:
        """Check that every acknowledged write is in the final state or on some disk."""
        members = list(members)
        node = members[0].node
        survivor = members[0].lineage
        assert node is not None
        for write in self.writes:
            if write.lineage == survivor and node.machine.get("jobs", write.job) is None:
                raise Violation(f"{write.job}, acknowledged by the survivor, is gone")
        if missing := self._find_writes_on_no_disk(members):
            job, _, lineage = missing[0]
            raise Violation(f"{job} of {_format_lineage(lineage)} is on no disk")

    def record_disk_loss(self, left: Iterable[Member]) -> None:
        """Stop expecting the writes that existed only on a disk that was lost."""
        gone = set(self._find_writes_on_no_disk(left))
        self.writes = [write for write in self.writes if write not in gone]

    def _find_writes_on_no_disk(self, members: Iterable[Member]) -> list[Acknowledged]:
        disks = [disk for member in members for disk in member.disks.values()]
        everywhere = b"".join(data for disk in disks for data, *_ in disk.log.entries)
        return [
            w
            for w in self.writes
            if w.request_id not in everywhere and not _is_job_in_dumps(disks, w.job)
        ]


def _is_job_in_dumps(disks: Iterable[Disk], job: str) -> bool:
    stored = (s for disk in disks for s in disk.dumps.stored.values())
    return any(s.state.view.get("jobs", job) is not None for s in stored)


def _format_lineage(lineage: Lineage) -> str:
    return "/".join(restore_id[:4] for restore_id in lineage)
