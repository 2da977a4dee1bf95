"""What a cluster does for its catalogue on its own: forgets metric samples older than seven days
and tokens that expired a day ago, marks the machines that it has not heard for too long, and
records its own metrics once a minute: a history without any agent.

All of it are commands like any other: the machine never looks at a clock. How old something is goes
by the state's time, as it was written by it; one machine's clock may be a year ahead.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator
from typing import Any, Final

from ..base.codec import unpack
from ..errors import CommandRejected
from ..raft.interface import RaftStatus, Replicator
from ..state.commands import ExpireNode, PutNodeState
from ..state.machine import StateMachine
from ..state.metrics import BLOCK_MS
from ..state.rows import KINDS
from ..state.validation import INT_MAX
from .access_control.authorization import LEADER
from .catalogue import Catalogue
from .metrics import window_start_ms
from .resources.nodes import ask_leader

_TOKENS_EVERY_MS: Final = 3600 * 1000
_TOKENS_KEPT_MS: Final = 24 * 3600 * 1000  # `heroctl acl token list` shows them for so long
_MINUTE_MS: Final = 60_000

log = logging.getLogger("heroctl.nodes")


class Upkeep:
    """Writes only on the leader, and only when there is something to write. One thread. Machines
    are lost after `silence_s`."""

    def __init__(
        self, replicator: Replicator, catalogue: Catalogue, silence_s: float = math.inf
    ) -> None:
        self._replicator = replicator
        self._catalogue = catalogue
        self._silence_s = silence_s
        self._minute = 0
        self._expired_ms = 0
        self._tokens_due_ms = 0

    def expire_metrics(self) -> None:
        """Drops old samples when a whole block of them has left the window."""
        before_ms = window_start_ms(self._replicator.time_ms()) // BLOCK_MS * BLOCK_MS
        if before_ms == self._expired_ms or self._replicator.status().role != "leader":
            return
        if self._replicator.machine.count("metrics"):
            self._catalogue.metrics.expire(before_ms)
        self._expired_ms = before_ms

    def expire_tokens(self) -> None:
        """Drops expired tokens, once an hour."""
        now_ms = self._replicator.time_ms()
        if now_ms < self._tokens_due_ms or self._replicator.status().role != "leader":
            return
        self._catalogue.acl.tokens.expire(now_ms - _TOKENS_KEPT_MS)
        self._tokens_due_ms = now_ms + _TOKENS_EVERY_MS

    def update_nodes(self) -> None:
        """Marks silent machines lost, and drops those whose time is up; raises what a write raises.
        One that never sent a heartbeat is left alone."""
        if self._replicator.status().role != "leader" or not (observed := self._observed()):
            return
        heard = ask_leader(self._replicator)
        # Whoever answers may lead since a moment ago: then every node gets its time again.
        if heard.listens_s >= self._silence_s:
            for name, row in observed.items():
                self._judge(name, row, heard.ages.get(name, heard.listens_s))

    def _observed(self) -> dict[str, dict[str, Any]]:
        """The rows of the nodes that ever sent a heartbeat."""
        if not self._replicator.machine.count("nodes"):
            return {}
        view = self._catalogue.view(consistency="stale")
        rows = ((name, unpack(data)) for name, data in view.items("nodes") if b"\xa5state" in data)
        return {name: row for name, row in rows if "state" in row}

    def _judge(self, name: str, row: dict[str, Any], silent_s: float) -> None:
        """Writes what follows for one node. It repeats what it saw: a heartbeat in between wins."""
        state_s = (self._replicator.time_ms() - row["state_ms"]) / 1000
        command: PutNodeState | ExpireNode
        if row["state"] == "ready" and min(silent_s, state_s) >= self._silence_s:
            log.warning("node %s is lost: not heard for %.0f s", name, silent_s)
            # Release 0.5.0 stored larger values than a command may carry.
            ttl_s = min(row["ttl_s"], INT_MAX) if "ttl_s" in row else None
            command = PutNodeState(name, "lost", "ready", ttl_s)
        elif row["state"] == "lost" and "ttl_s" in row and state_s >= row["ttl_s"]:
            log.warning("node %s is dropped: lost for %.0f s", name, state_s)
            command = ExpireNode(name, row["state_ms"])
        else:
            return
        try:
            self._catalogue.writer.write(command, LEADER)
        except CommandRejected as error:
            log.info("node %s: %s", name, error)

    def record_metrics(self) -> None:
        """Adds one sample to each own series when a minute begins, unless the cluster is paused.
        What fails is a gap of one minute."""
        minute = self._replicator.time_ms() // _MINUTE_MS
        status = self._replicator.status()
        if minute == self._minute or status.role != "leader" or self._replicator.machine.is_paused:
            return
        if not math.isfinite(status.last_contact_s):
            return  # it has just started and still reads its log: a moment later it is its turn
        self._minute = minute
        self._catalogue.metrics.append_all(
            (f"heroctl_{name}", labels, [(minute * _MINUTE_MS, value)])
            for name, labels, value in _values(status, self._replicator.machine)
        )


def _values(status: RaftStatus, machine: StateMachine) -> Iterator[tuple[str, dict[str, str], int]]:
    """Name, labels and value of each: the names of /metrics, for what the cluster has once."""
    voters = [member for member in status.members if member.voter]
    yield "voters", {}, len(voters)
    yield "voters_connected", {}, sum(member.connected for member in voters)
    yield "raft_term", {}, status.term
    yield "raft_commit_index", {}, status.commit_index
    yield "raft_log_entries", {}, max(0, status.last_index - status.first_index + 1)
    yield "revision", {}, machine.revision
    for kind in KINDS:
        yield "state_rows", {"kind": kind}, machine.count(kind)
