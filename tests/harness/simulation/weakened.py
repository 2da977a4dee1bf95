"""The components of a simulated node, and variants that each lack one safeguard.

Each variant shows why its safeguard is needed: some run of the simulator must fail with it. The
engine contains no code for these variants.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from heroctl_core.raft.consensus import guard
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.requests.reads import Reads
from heroctl_core.state.outcome import Outcome, Stamp
from heroctl_core.state.requests import RequestTable

from .disk import HookedMemoryLog
from .machine import WatchedMachine


class UnguardedNode(RaftNode):
    """A node that passes AppendEntries to pysyncobj without the guard's checks."""

    def receive(self, sender: str, frame: list[Any]) -> str | None:
        if frame[0] != "ae":
            return super().receive(sender, frame)
        _, term, seq, prev_index, prev_term, entries, commit_index = frame
        batch = tuple((data, index, at) for data, index, at in entries)
        self.answering_seq = seq
        if term >= self.core.term:
            message = guard.AppendEntries(term, prev_index, prev_term, batch, commit_index)
            self.core.receive_append(sender, message)
            self.elections.record_leader_contact()
        return None


class TermIgnoringNode(RaftNode):
    """A node that treats every acknowledgement and vote as belonging to its own term.

    This is how messages without a term would be handled (row 13 of docs/internals/pysyncobj.md).
    """

    def receive(self, sender: str, frame: list[Any]) -> str | None:
        if frame[0] in ("next", "vote"):
            frame = [frame[0], self.core.term, *frame[2:]]
        return super().receive(sender, frame)


class NoticeTrustingNode(RaftNode):
    """A leader that takes a follower's notice of a partial frame as a response to that frame."""

    def receive(self, sender: str, frame: list[Any]) -> str | None:
        follower = self.replication.followers.get(sender)
        if follower is not None and frame == ["stale", self.core.term]:
            follower.record_response(self.replication.seq, self.clock.monotonic_s())
        return super().receive(sender, frame)


class _ReadsWithoutQuorum(Reads):
    __slots__ = ()

    def confirm_read_rounds(self, quorum_seq: int, answer: Callable[[str, int, int], None]) -> bool:
        return super().confirm_read_rounds(2**63, answer)


class UnconfirmedReadsNode(RaftNode):
    """A node that serves reads without confirming that it is still the leader."""

    def __init__(self, member_id: str, **parts: Any) -> None:
        super().__init__(member_id, **parts)
        self.reads = _ReadsWithoutQuorum(self.reads.clock, self.reads.wake, self.reads.number)


class UnsyncedLog(HookedMemoryLog):
    """A log that claims to sync, but only does so on a term change or Raft snapshot."""

    def sync(self) -> None:
        self.synced_index = self.last_index

    def set_term(self, term: int, vote: str | None) -> None:
        super().set_term(term, vote)
        super().sync()

    def compact(self, dump: DumpRef, keep_from: int) -> None:
        super().sync()
        super().compact(dump, keep_from)


class UnsyncedVoteLog(HookedMemoryLog):
    """A log that persists the term and vote only together with the next entries."""

    def set_term(self, term: int, vote: str | None) -> None:
        self.term = term
        self.vote = vote


class NonDeduplicatingMachine(WatchedMachine):
    """A state machine that does not deduplicate request ids."""

    def apply(self, command: bytes, stamp: Stamp) -> Outcome:
        self._requests = RequestTable()
        return super().apply(command, stamp)


@dataclass(frozen=True, slots=True)
class NodeComponents:
    """The node, log and state machine classes to simulate.

    A weakened log is always in memory, never on files.
    """

    node: type[RaftNode] = RaftNode
    log: type[HookedMemoryLog] = HookedMemoryLog
    machine: type[WatchedMachine] = WatchedMachine


WITHOUT: Final = {
    "complete-frames": NodeComponents(node=NoticeTrustingNode),
    "guard": NodeComponents(node=UnguardedNode),
    "read-index": NodeComponents(node=UnconfirmedReadsNode),
    "request-ids": NodeComponents(machine=NonDeduplicatingMachine),
    "stale-term": NodeComponents(node=TermIgnoringNode),
    "sync": NodeComponents(log=UnsyncedLog),
    "vote-sync": NodeComponents(log=UnsyncedVoteLog),
}
