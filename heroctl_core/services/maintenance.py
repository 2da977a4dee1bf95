"""Periodic maintenance of the catalogue, which the leader performs.

The leader deletes metric samples older than seven days and tokens that have long expired, and marks
silent machines as lost. It also records the cluster's own metrics once a minute, so there is a
history without any agent.

Each step is an ordinary command, because the state machine never reads a clock. Ages are measured
in the state's time, which also stamped the rows; one machine's clock could be a year ahead.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator
from typing import Any, Final

from ..base.codec import unpack
from ..errors import CommandRejected
from ..raft.interface import RaftStatus, Replicator
from ..state.commands import ExpireNode, PutNodeState
from ..state.machine import StateMachine
from ..state.metrics import BLOCK_MS, block_start_ms
from ..state.rows import KINDS
from ..state.validation import INT_MAX
from .access_control.authorization import LEADER
from .access_control.token_expiry import compute_deletion_ms
from .catalogue import Catalogue
from .metrics import compute_window_start_ms
from .reads import LOCAL, Fields
from .resources.nodes import exchange_heartbeats

_TOKEN_EXPIRY_INTERVAL_MS: Final = 3600 * 1000
_MINUTE_MS: Final = 60_000

log = logging.getLogger("heroctl.nodes")


class CatalogueMaintenance:
    """Periodic cleanup of metrics, tokens and silent machines. Not thread-safe.

    The methods write only on the leader, and only if something has to change. A machine is marked
    as lost after `get_silence_s()` seconds without a heartbeat.
    """

    def __init__(
        self,
        replicator: Replicator,
        catalogue: Catalogue,
        get_silence_s: Callable[[], float] = lambda: math.inf,
    ) -> None:
        self._replicator = replicator
        self._catalogue = catalogue
        self._get_silence_s = get_silence_s
        self._minute = 0
        self._expired_ms = 0
        self._tokens_due_ms = 0

    def expire_metrics(self) -> None:
        """Delete the blocks of metric samples that are entirely older than seven days."""
        before_ms = compute_window_start_ms(self._replicator.time_ms()) // BLOCK_MS * BLOCK_MS
        if before_ms == self._expired_ms or self._replicator.status().role != "leader":
            return
        if self._replicator.machine.count("metrics"):
            blocks = self._catalogue.reader.view(LOCAL).items("metrics")
            if any(block_start_ms(key) < before_ms for key, _ in blocks):
                self._catalogue.metrics._expire(before_ms)
        self._expired_ms = before_ms

    def expire_tokens(self) -> None:
        """Delete expired tokens, at most once an hour."""
        now_ms = self._replicator.time_ms()
        if now_ms < self._tokens_due_ms or self._replicator.status().role != "leader":
            return

        def is_due(token: Fields) -> bool:
            return compute_deletion_ms(token) <= now_ms

        self._catalogue.acl.tokens._delete_expired(is_due)
        self._tokens_due_ms = now_ms + _TOKEN_EXPIRY_INTERVAL_MS

    def update_nodes(self) -> None:
        """Mark silent machines as lost, and delete lost ones whose TTL has passed.

        Machines that never sent a heartbeat are ignored. Write errors propagate.
        """
        if self._replicator.status().role != "leader" or not (
            monitored := self._read_nodes_with_heartbeats()
        ):
            return
        heartbeats = exchange_heartbeats(self._replicator)
        # The leader may have just been elected. Every machine then gets a full timeout again.
        if heartbeats.listening_s >= self._get_silence_s():
            for name, row in monitored.items():
                self._mark_lost_or_delete_node(name, row, heartbeats.get_silence_s(name))

    def _read_nodes_with_heartbeats(self) -> dict[str, dict[str, Any]]:
        """Return the rows of the machines that have ever sent a heartbeat."""
        if not self._replicator.machine.count("nodes"):
            return {}
        view = self._catalogue.reader.view(LOCAL)
        rows = ((name, unpack(data)) for name, data in view.items("nodes") if b"\xa5state" in data)
        return {name: row for name, row in rows if "state" in row}

    def _mark_lost_or_delete_node(self, name: str, row: dict[str, Any], silent_s: float) -> None:
        """Mark a machine as lost if its heartbeats stopped, or delete it after its TTL.

        The write is conditional on the machine's state in `row`, so it fails if a heartbeat arrives
        concurrently.
        """
        state_s = (self._replicator.time_ms() - row["state_ms"]) / 1000
        command: PutNodeState | ExpireNode
        if row["state"] == "ready" and min(silent_s, state_s) >= self._get_silence_s():
            log.warning("node %s is lost: no heartbeat for %.0f s", name, silent_s)
            # An old row may have a larger value than a command may carry.
            ttl_s = min(row["ttl_s"], INT_MAX) if "ttl_s" in row else None
            command = PutNodeState(name, "lost", "ready", ttl_s)
        elif row["state"] == "lost" and "ttl_s" in row and state_s >= row["ttl_s"]:
            log.warning("node %s is being deleted: lost for %.0f s", name, state_s)
            command = ExpireNode(name, row["state_ms"])
        else:
            return
        try:
            self._catalogue.writer.write(command, LEADER)
        except CommandRejected as error:
            log.info("could not mark node %s as lost or delete it: %s", name, error)

    def record_metrics(self) -> None:
        """Append one sample per minute to each built-in series, unless the cluster is paused.

        A failed write leaves a gap of one minute.
        """
        minute = self._replicator.time_ms() // _MINUTE_MS
        status = self._replicator.status()
        if minute == self._minute or status.role != "leader" or self._replicator.machine.is_paused:
            return
        if not math.isfinite(status.last_contact_s):
            # The node has just started and is still replaying its log; a later call records the
            # sample.
            return
        self._minute = minute
        self._catalogue.metrics.append_all(
            (f"heroctl_{name}", labels, [(minute * _MINUTE_MS, value)])
            for name, labels, value in _collect_cluster_metrics(status, self._replicator.machine)
        )


def _collect_cluster_metrics(
    status: RaftStatus, machine: StateMachine
) -> Iterator[tuple[str, dict[str, str], int]]:
    """Yield the name, labels and value of each cluster-wide metric, named as in /metrics."""
    voters = [member for member in status.members if member.voter]
    yield "voters", {}, len(voters)
    yield "voters_connected", {}, sum(member.connected for member in voters)
    yield "raft_term", {}, status.term
    yield "raft_commit_index", {}, status.commit_index
    yield "raft_log_entries", {}, max(0, status.last_index - status.first_index + 1)
    yield "revision", {}, machine.revision
    for kind in KINDS:
        yield "state_rows", {"kind": kind}, machine.count(kind)
