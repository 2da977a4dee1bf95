"""Validate AppendEntries messages before pysyncobj sees them. This module is pure.

pysyncobj 0.3.17 truncates a follower's log on every AppendEntries, commits unverified entries and
mistakes late responses for new ones (rows 0, 3, 7 and 13 of docs/internals/pysyncobj.md). The
guard therefore decides what is forwarded to pysyncobj and what is answered directly.

Case numbers refer to docs/internals/raft.md, "The guard". There, `c` is the highest index known
to be committed locally, `F` and `L` are the first and last log index, and a message covers `p`
(prev_index) to `n`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ... import limits
from ...state.old_logs import LARGEST_ENTRY_BYTES
from ..log.entries import CHECK, MEMBERSHIP, NO_OP, REGULAR, Entry, get_kind, get_payload
from ..members import membership


# These are named tuples because they are built on every iteration, and a frozen dataclass costs
# four times as much.
class AppendEntries(NamedTuple):
    """An AppendEntries request from the leader (Raft paper, Figure 2).

    Without `prev_index`, it conveys only the term, the leader and a commit index.
    """

    term: int
    prev_index: int | None
    prev_term: int
    entries: tuple[Entry, ...]
    commit_index: int

    @property
    def last_index(self) -> int:
        """The last log index that the message covers."""
        return (self.prev_index or 0) + len(self.entries)


class LocalRaftState(NamedTuple):
    """The local Raft state against which a message is checked.

    `term_at` accepts only indexes from `first_index` to `last_index`.
    """

    term: int
    leading: bool
    leader: str | None  # The leader of the current term.
    first_index: int
    last_index: int
    committed: int  # max(commit index, last applied)
    term_at: Callable[[int], int]


class AppendResponse(NamedTuple):
    """A follower's AppendEntries response (pysyncobj's `next_node_idx`).

    `next_index` is the index that the leader should send next.
    """

    next_index: int
    success: bool


class AppendVerdict(NamedTuple):
    """The guard's decision about one AppendEntries request.

    Exactly one of `fatal_reason`, `disconnect_reason`, `stale` and `forward` is set.

    Attributes:
        forward: The message to pass to pysyncobj.
        response: The response to send along with `forward`. If None, pysyncobj responds itself.
        stale: The request is from an old term. Reply with the current term only.
        disconnect_reason: The request is malformed. Close the connection and count it.
        fatal_reason: There are two leaders, or committed entries differ. The node must stop.
        fatal_hint: What the operator can do about `fatal_reason`, if that is known.
    """

    forward: AppendEntries | None = None
    response: AppendResponse | None = None
    stale: bool = False
    disconnect_reason: str | None = None
    fatal_reason: str | None = None
    fatal_hint: str | None = None


def find_format_error(message: AppendEntries) -> str | None:
    """Return why an AppendEntries `message` is malformed, or None if it is valid."""
    previous = message.prev_term
    if not message.entries:
        if previous > message.term:
            return "AppendEntries has a prev_term greater than its term"
        return None
    if message.prev_index is None:
        return "AppendEntries has entries without prev_index"
    for position, (data, index, term) in enumerate(message.entries, message.prev_index + 1):
        if index != position:
            return f"received entry {index} where entry {position} was expected"
        if not previous <= term <= message.term:
            return f"entry {index} has term {term} outside {previous}..{message.term}"
        if not data or (kind := get_kind(data)) not in (REGULAR, NO_OP, MEMBERSHIP, CHECK):
            return f"entry {index} is of an unknown kind"
        if len(data) > LARGEST_ENTRY_BYTES:
            return f"entry {index} has {len(data)} bytes, the limit is {limits.ENTRY_BYTES}"
        if kind == MEMBERSHIP and not membership.is_configuration(get_payload(data)):
            return f"entry {index} is not a valid configuration"
        previous = term
    return None


def evaluate_append_entries(
    sender: str, message: AppendEntries, local: LocalRaftState
) -> AppendVerdict:
    """Decide whether to forward, answer or reject an AppendEntries request from `sender`."""
    if problem := find_format_error(message):
        return AppendVerdict(disconnect_reason=problem)
    if message.term < local.term:
        return AppendVerdict(stale=True)  # 1
    has_other_leader = local.leading or (local.leader is not None and local.leader != sender)
    if message.term == local.term and has_other_leader:  # 2
        other = "this node" if local.leading else local.leader
        reason = f"two leaders in term {message.term}: {sender} and {other}"
        return AppendVerdict(fatal_reason=reason)
    committed = local.committed
    if message.prev_index is None:
        return _make_direct_append_response(message, committed, committed + 1, success=False)  # 8
    if message.last_index <= committed:  # 3
        if conflict := _find_committed_conflict(message, local):
            return conflict
        return _make_direct_append_response(message, committed, committed + 1, success=True)
    if message.prev_index < committed:  # 4
        if conflict := _find_committed_conflict(message, local):
            return conflict
        message = message._replace(
            prev_index=committed,
            prev_term=local.term_at(committed),
            entries=message.entries[committed - message.prev_index :],
        )
    return _evaluate_uncommitted_entries(message, local)


def _evaluate_uncommitted_entries(message: AppendEntries, local: LocalRaftState) -> AppendVerdict:
    """Decide how to handle an AppendEntries request that starts after the committed entries."""
    committed = local.committed
    last = local.last_index
    previous = message.prev_index
    assert previous is not None
    if previous > last:
        return _make_direct_append_response(message, committed, last + 1, success=False)  # 5
    if local.term_at(previous) != message.prev_term:  # 6
        if previous == committed:
            return _refuse_other_history(previous)
        return _make_direct_append_response(
            message, committed, _find_first_index_of_term(previous, local), success=False
        )
    verified = min(message.commit_index, message.last_index)
    if previous == last and message.entries and verified == message.commit_index:
        return AppendVerdict(message)  # 7b, with nothing to trim. Nearly all entries arrive so.
    for offset, (_, index, term) in enumerate(message.entries):
        if index > last or local.term_at(index) != term:  # 7b, 7c
            prev_term = local.term_at(index - 1)
            new_entries = message.entries[offset:]
            trimmed = AppendEntries(message.term, index - 1, prev_term, new_entries, verified)
            return AppendVerdict(trimmed)
    # 7a
    return _make_direct_append_response(message, verified, message.last_index + 1, success=True)


def _make_direct_append_response(
    message: AppendEntries, commit_index: int, next_index: int, *, success: bool
) -> AppendVerdict:
    """Return a verdict that answers the leader without passing any entries to pysyncobj.

    pysyncobj receives only the term and the verified `commit_index`. docs/internals/raft.md
    writes this as H(commit_index).
    """
    return AppendVerdict(
        AppendEntries(message.term, None, 0, (), commit_index), AppendResponse(next_index, success)
    )


def _refuse_other_history(index: int) -> AppendVerdict:
    return AppendVerdict(
        fatal_reason=f"committed entry {index} differs from the leader's: the other members lack "
        "writes of this node, probably because their disks were rolled back",
        fatal_hint="stop this node's service, and save its state: heroctl snapshot save "
        "rescue.tar.gz --include-uncommitted; then move its data directory away and start it, so "
        "that it joins as a new member; to return the cluster to the saved state: heroctl snapshot "
        "restore rescue.tar.gz --online",
    )


def _find_committed_conflict(message: AppendEntries, local: LocalRaftState) -> AppendVerdict | None:
    """Return a fatal verdict if `message` contradicts a locally committed entry."""
    assert message.prev_index is not None
    for _, index, term in ((b"", message.prev_index, message.prev_term), *message.entries):
        if local.first_index <= index <= local.committed and local.term_at(index) != term:
            return _refuse_other_history(index)
    return None


def _find_first_index_of_term(index: int, local: LocalRaftState) -> int:
    """Return the first uncommitted index with the same term as the entry at `index`.

    This lets the leader skip a whole conflicting term in one step (Raft paper, section 5.3).
    """
    term = local.term_at(index)
    while index > max(local.committed + 1, local.first_index) and local.term_at(index - 1) == term:
        index -= 1
    return max(local.committed + 1, index)
