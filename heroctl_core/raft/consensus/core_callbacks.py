"""Callbacks from pysyncobj's Raft core to send messages, apply entries and propose.

They run on the engine thread, inside `RaftCore.tick` or `RaftCore.receive`. The interface is
`pysyncobj_adapter.CoreOwner`.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from ...errors import NodeFault, StateDefect
from ...state.envelope import read_request_id
from ...state.outcome import Stamp
from ..log.entries import CHECK, MEMBERSHIP, REGULAR, decode_commands, get_kind, get_payload
from ..log.unloading import REFERENCE_KIND, ReadPostponed
from ..network import frame_types
from .apply_failure import explain_apply_failure

if TYPE_CHECKING:
    from .node import RaftNode

APPLY_SLICE_S: Final = 0.005

_logger = logging.getLogger("heroctl.raft")


class CoreCallbacks:
    """Implements `CoreOwner` for a `RaftNode`."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self.is_read_postponed = False  # The next entry to apply could not be read from disk.

    def send_message(self, member_id: str, message: dict[str, Any]) -> None:
        """Translate a pysyncobj message into a frame for `member_id`."""
        node = self._node
        kind = message["type"]
        if kind == "request_vote":
            frame = [
                frame_types.REQUEST_VOTE,
                message["term"],
                message["last_log_term"],
                message["last_log_index"],
            ]
            node.send(member_id, frame)
        elif kind == "response_vote":
            node.elections.reset_timeout()
            node.deferred_responses.append((member_id, [frame_types.VOTE, message["term"]]))
        elif kind == "next_node_idx":
            node.queue_append_response(
                member_id, message["next_node_idx"], success=message["success"]
            )
        else:
            raise NodeFault(f"pysyncobj sent a message of unknown type {kind!r}")

    def apply_committed_entries(self) -> bool:
        """Apply committed entries to the state machine for at most one time slice.

        Raises:
            Damaged: An entry was damaged on disk before it was applied, so the node must stop.
            StateDefect: An entry cannot be applied.
        """
        node = self._node
        core = node.core
        if core.applied_index < core.commit_index:
            self._apply_slice()
        index = core.applied_index
        if node.freshness.pending_notice is not None:
            node.freshness.record_applied_index(index, node.log.term_at(index))
        if node.machine.is_incomplete:
            node.completeness.update()
        node.reads.complete_applied_reads(index)
        return False

    def _apply_slice(self) -> None:
        node = self._node
        core = node.core
        log = node.log
        machine = node.machine
        first = log.first_index
        started_s = now_s = node.clock.monotonic_s()
        has_pending = node.proposals.has_pending
        index = core.applied_index
        while index < core.commit_index:
            index += 1
            data, _, term = log.entries[index - first]
            kind = get_kind(data)
            if kind == REFERENCE_KIND:
                if (stored := self._read_entry(index)) is None:
                    break
                data = stored
                kind = get_kind(data)
            if kind == REGULAR:
                try:
                    time_ms, commands = decode_commands(data)
                    stamp = Stamp(index, time_ms)
                    outcomes = [machine.apply(command, stamp) for command in commands]
                except Exception as error:
                    failure = explain_apply_failure(index, error)
                    message = f"the engine stopped: {failure}"
                    raise StateDefect(message, hint=failure.hint) from error
                # Recovery drops a failed entry as a whole, so no part of it may be acknowledged.
                if has_pending:
                    for command, outcome in zip(commands, outcomes, strict=True):
                        node.proposals.resolve(read_request_id(command), outcome, command)
                node.clocks.state.record_applied_entry(
                    term, machine.time_ms, node.clock.monotonic_s()
                )
            elif kind == CHECK:
                node.divergence.record_own_fingerprints(index)
            core.applied_index = index
            self.is_read_postponed = False
            node.compaction.bytes_since_dump += len(data)
            now_s = node.clock.monotonic_s()
            if now_s > started_s + APPLY_SLICE_S:
                break
        node.compaction.applying_s += now_s - started_s

    def _read_entry(self, index: int) -> bytes | None:
        """Read an entry's data from disk, or return None if that must be tried again later."""
        try:
            data = self._node.log.read_for_apply(index)
        except ReadPostponed as error:
            if not self.is_read_postponed:
                _logger.warning("log index %d cannot be applied for now: %s", index, error)
            self.is_read_postponed = True
            return None
        return data

    def batch_proposals(self) -> None:
        """Batch the pending proposals into one log entry (raft/consensus/node.py, step 4)."""
        if self._node.core.leads:
            self._node.leadership.batch_proposals()

    def on_become_leader(self) -> None:
        """Sync the new leader's no-op entry and initialize the leader state."""
        # A single voter commits in the same tick, so the no-op must be durable first (row 8).
        self._node.log.sync()
        self._node.on_become_leader()

    def on_log_changed(self, index: int, *, truncated: bool, data: bytes | None) -> None:
        """Update the membership after an append or truncation."""
        node = self._node
        if truncated:
            if node.configurations.truncate_from(index):
                node.on_membership_changed()
            return
        assert data is not None
        if get_kind(data) == MEMBERSHIP:
            node.configurations.record_append(index, get_payload(data))
            node.on_membership_changed()
