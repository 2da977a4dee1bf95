"""The invariants of a simulated cluster: Figure 3 of the Raft paper, and more."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from heroctl_core.raft.log.entries import CHECK, MEMBERSHIP
from heroctl_core.raft.members.membership import Configuration, decode
from heroctl_core.state.rows import KINDS

from .machine import AppliedCommands

if TYPE_CHECKING:
    from heroctl_core.raft.consensus.node import RaftNode


class Violation(AssertionError):
    """A guarantee was violated. The message names it, and the seed reproduces it."""


@contextmanager
def check_confirms_nothing(node: RaftNode) -> Iterator[None]:
    """Check that a partial frame, or a notice of one, only delays an election for a limited time.

    A follower campaigns at most two timeouts after the excused silence, so within five in total.
    """

    def read_confirmations() -> object:
        followers = node.replication.followers if node.leading else {}
        acknowledged = {m: (f.answered_seq, node.core.match_index(m)) for m, f in followers.items()}
        return acknowledged, copy(node.freshness), node.elections.contact_s

    before = read_confirmations()
    excused_s = node.elections.excused_s
    yield
    if read_confirmations() != before:
        raise Violation(f"{node.member_id[:4]} took a partial frame as a confirmation")
    if node.elections.excused_s > max(excused_s, 3 * node.timing.election_timeout_s) + 1e-6:
        raise Violation(f"{node.member_id[:4]} waits too long for a partial frame")


class Committed(NamedTuple):
    """An entry that some node applied.

    `seen_term` is that node's term, so the entry was committed in that term or earlier.
    """

    data: bytes
    term: int
    seen_term: int


@dataclass(slots=True)
class Invariants:
    """A record of all committed entries and elected leaders, and the checks on them."""

    leaders: dict[int, str] = field(default_factory=dict)  # By term.
    entries: dict[int, Committed] = field(default_factory=dict)  # By index.
    applications: AppliedCommands = field(default_factory=AppliedCommands)
    _fingerprints: dict[int, tuple[int, ...]] = field(default_factory=dict)
    _applied: dict[int, int] = field(default_factory=dict)  # The applied index, by id(node).
    _elected: set[tuple[int, str]] = field(default_factory=set)

    def check(self, nodes: Iterable[RaftNode]) -> None:
        """Check the invariants. Call this after every simulation step."""
        nodes = [node for node in nodes if node.suspended is None]
        for node in nodes:
            self.check_applied_entries_kept(node)
            self.check_applied(node)
        if self.applications.violation is not None:
            raise Violation(self.applications.violation)
        for node in nodes:
            if node.leading:
                self._check_leader(node)

    def check_applied_entries_kept(self, node: RaftNode) -> None:
        """Check that a node's log still contains the entries that it applied."""
        if node.log.entries[-1][1] < node.core.applied_index:
            raise Violation(f"{node.member_id[:4]} cut off committed entries")

    def check_applied(self, node: RaftNode) -> None:
        """Check that a node applied the same entries as all other nodes.

        This check is also valid for a node that crashed during an iteration. Such a node may have
        adopted a term that its disk failed to store, and may appear to lead in it.
        """
        applied = node.core.applied_index
        seen = self._applied.get(id(node), 0)
        if seen == applied:
            return
        if applied < seen:
            raise Violation(f"{node.member_id[:4]} went back from index {seen} to {applied}")
        first = node.log.entries[0][1]
        for index in range(max(seen, first) + 1, applied + 1):
            ((data, _, term),) = node.log.load([node.log.entries[index - first]])
            known = self.entries.setdefault(index, Committed(data, term, node.core.term))
            if known[:2] != (data, term):
                raise Violation(f"index {index} was committed with another entry")
        self._applied[id(node)] = applied
        machine = node.machine
        now = (machine.revision, *(machine.fingerprint(kind) for kind in KINDS))
        if self._fingerprints.setdefault(applied, now) != now:
            raise Violation(f"{node.member_id[:4]} differs in state at index {applied}")

    def _check_leader(self, node: RaftNode) -> None:
        """Check election safety and leader completeness."""
        term = node.core.term
        if self.leaders.setdefault(term, node.member_id) != node.member_id:
            raise Violation(f"two leaders in term {term}")
        if (term, node.member_id) in self._elected:
            return
        self._elected.add((term, node.member_id))
        entries = node.log.load(node.log.entries)
        first = node.log.entries[0][1]
        for index, (data, at, seen_term) in self.entries.items():
            if index <= first or seen_term >= term:
                continue
            if index - first >= len(entries) or entries[index - first][::2] != (data, at):
                raise Violation(f"the leader of term {term} lacks committed entry {index}")

    def forget(self, node: RaftNode) -> None:
        """Forget a stopped node, because another object may reuse its id()."""
        self._applied.pop(id(node), None)

    def check_end(self, nodes: Iterable[RaftNode]) -> None:
        """Check at the end of a run that every acknowledged write is in the committed history."""
        reached = max((node.machine.revision for node in nodes), default=0)
        for revision in self.applications.acknowledged:
            if revision > reached:
                raise Violation(f"acknowledged revision {revision} is gone, {reached} is the last")
        for request_id, effect in self.applications.effects.items():
            if request_id not in self.entries[effect.at].data:
                raise Violation(f"revision {effect.revision} is not in entry {effect.at}")

    def count_committed_changes(self) -> Counter[str]:
        """Count the added voters, removed members and state comparisons in committed entries."""
        changes: Counter[str] = Counter()
        before: Configuration | None = None
        for _, entry in sorted(self.entries.items()):
            if entry.data[0] == MEMBERSHIP:
                now = decode(entry.data[1:])
                if before is not None:
                    changes["voters added"] += len(now.voters - before.voters)
                    changes["members removed"] += len(before.members.keys() - now.members.keys())
                before = now
            changes["states compared"] += entry.data[0] == CHECK
        return changes

    def digest(self, stats: Mapping[str, int], *more: int) -> str:
        """Return a hash of the whole history. Two runs of a seed must give the same hash."""
        history = (
            sorted(self.leaders.items()),
            sorted(self.entries.items()),
            self.applications.acknowledged,
            sorted(stats.items()),
            more,
        )
        return hashlib.sha256(repr(history).encode()).hexdigest()
