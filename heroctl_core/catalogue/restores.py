"""The restore into the running cluster that is under way: one at a time, and given up as soon as it
is known that nobody sends it any more. The last word of its name is the member that does."""

from __future__ import annotations

import logging
import secrets
from contextlib import suppress
from typing import Final

from ..base.periodic import INTERVAL_S
from ..errors import CommandRejected, HeroctlError
from ..raft.interface import Member, RaftStatus, Replicator
from ..state.cluster_commands import AbortRestore, StageRows
from ..state.staging import ABANDONED_MS
from .access_control.authorization import LEADER, Actor
from .writes import Writer

log = logging.getLogger("heroctl.restore")

_LOST_AFTER_S: Final = 5.0  # by then the writes of a node that is only cut off have failed, too


class Restores:
    """Any thread."""

    def __init__(self, replicator: Replicator, writer: Writer) -> None:
        self._replicator = replicator
        self._writer = writer
        self._sent: set[str] = set()  # restores that this process sends now

    def begin(self, what: str, actor: Actor) -> str:
        """The name of a restore that has begun and that somebody has to `end`. CommandRejected
        conflict while there is another one; the hint says whose it is and how long it counts."""
        self.drop_abandoned()
        name = f"{what} {secrets.token_hex(4)} {self._replicator.status().member_id}"
        self._sent.add(name)
        try:
            self._writer.write(StageRows(name, "", []), actor)
        except HeroctlError as error:
            self._sent.discard(name)
            if isinstance(error, CommandRejected) and error.reason == "conflict":
                error.hint = self._how_long()
            raise
        return name

    def end(self, name: str) -> None:
        """Nothing more will be sent; what is not in place yet is dropped, by the next look where
        that fails now."""
        self._sent.discard(name)
        try:
            self.drop_abandoned()
        except HeroctlError as error:
            log.warning("the rows of %s are dropped later: %s", name, error)

    def drop_abandoned(self) -> None:
        """Drops the staged rows that nobody sends any more."""
        restoring = self._replicator.machine.restoring
        if restoring is None:
            return
        name, newest_ms = restoring
        if self._is_abandoned(name, newest_ms):
            with suppress(CommandRejected):  # it was put in place, or dropped by somebody else
                self._writer.write(AbortRestore(name), LEADER)
                log.warning("the restore of %s broke off: nothing of it is left", name)

    def _is_abandoned(self, name: str, newest_ms: int) -> bool:
        """A node knows it of its own restores, also of those before its start; the leader of nodes
        that it lost, and of all by their age."""
        status = self._replicator.status()
        sender = _sender(name, status)
        if sender is not None and sender.member_id == status.member_id and name not in self._sent:
            return True
        if status.role != "leader":
            return False
        silent_s = 0.0 if sender is None or sender.connected else sender.heard_s or 0.0
        return silent_s >= _LOST_AFTER_S or self._replicator.time_ms() - newest_ms >= ABANDONED_MS

    def _how_long(self) -> str | None:
        """What the operator of a second restore can expect of the first."""
        restoring = self._replicator.machine.restoring
        if restoring is None:
            return "it has just ended: run it again"
        name, newest_ms = restoring
        sender = _sender(name, self._replicator.status())
        who = "a node" if sender is None else sender.name
        age_s = max(0, self._replicator.time_ms() - newest_ms) / 1000
        return (
            f"wait until it is done: {who} sends it, the newest rows came {age_s:.0f} s ago. It is "
            f"given up {_LOST_AFTER_S + INTERVAL_S:.0f} s after that node is lost, in any case "
            f"after {ABANDONED_MS // 1000} s without rows"
        )


def _sender(name: str, status: RaftStatus) -> Member | None:
    """Who sends a restore; None for one that an older release began, or a node that was removed."""
    member_id = name.rpartition(" ")[2]
    return next((m for m in status.members if m.member_id == member_id), None)
