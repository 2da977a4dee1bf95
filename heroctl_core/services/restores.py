"""Track the online restore that is in progress.

The sender is the member that writes the backup's rows to the Raft log. Only one restore runs at a
time, and it is aborted as soon as its sender is known to be gone. A restore's name ends with the
sender's member id.
"""

from __future__ import annotations

import logging
import secrets
from contextlib import suppress
from typing import Final

from ..base.threads.periodic import INTERVAL_S
from ..errors import CommandRejected, HeroctlError
from ..raft.interface import Member, RaftStatus, Replicator
from ..state.cluster_commands import AbortRestore, StageRows
from ..state.staging import ABANDONED_MS
from .access_control.authorization import LEADER, Actor
from .writes import CommandWriter

log = logging.getLogger("heroctl.restore")

_LOST_AFTER_S: Final = 5.0  # By then, even the writes of a merely partitioned node have failed.


class Restores:
    """Starts and ends online restores, and aborts abandoned ones. Thread-safe."""

    def __init__(self, replicator: Replicator, writer: CommandWriter) -> None:
        self._replicator = replicator
        self._writer = writer
        self._sending: set[str] = set()  # The restores that this process is sending.

    def begin(self, description: str, actor: Actor) -> str:
        """Start an online restore and return its name. The caller must call `end`.

        Raises:
            Conflict: Another restore is in progress. The hint names its sender and its timeout.
        """
        self.abort_abandoned_restore()
        name = f"{description} {secrets.token_hex(4)} {self._replicator.status().member_id}"
        self._sending.add(name)
        try:
            self._writer.write(StageRows(name, "", []), actor)
        except HeroctlError as error:
            self._sending.discard(name)
            if isinstance(error, CommandRejected) and error.reason == "conflict":
                error.hint = self._build_concurrent_restore_hint()
            raise
        return name

    def end(self, name: str) -> None:
        """Finish sending a restore, and discard its staged rows unless they were committed.

        If discarding fails, the next periodic check tries again.
        """
        self._sending.discard(name)
        try:
            self.abort_abandoned_restore()
        except HeroctlError as error:
            log.warning("the staged rows of %s will be discarded later: %s", name, error)

    def abort_abandoned_restore(self) -> None:
        """Discard the staged rows of a restore that is no longer being sent."""
        restoring = self._replicator.machine.active_restore
        if restoring is None:
            return
        name, newest_ms = restoring
        if self._is_restore_abandoned(name, newest_ms):
            with suppress(CommandRejected):  # It was committed, or another node aborted it.
                self._writer.write(AbortRestore(name), LEADER)
                log.warning(
                    "the restore of %s was interrupted; its staged rows were discarded", name
                )

    def _is_restore_abandoned(self, name: str, last_rows_ms: int) -> bool:
        """Return whether the member that was sending the restore `name` is known to have stopped.

        A node knows this for the restores that it started itself, even before a restart. The leader
        also assumes it after losing contact with the sending member, or if no rows have arrived for
        too long.
        """
        status = self._replicator.status()
        sender = _find_restore_sender(name, status)
        if (
            sender is not None
            and sender.member_id == status.member_id
            and name not in self._sending
        ):
            return True
        if status.role != "leader":
            return False
        silent_s = 0.0 if sender is None or sender.connected else sender.heard_s or 0.0
        return (
            silent_s >= _LOST_AFTER_S or self._replicator.time_ms() - last_rows_ms >= ABANDONED_MS
        )

    def _build_concurrent_restore_hint(self) -> str | None:
        """Return a hint that says how long the restore in progress may block a new one."""
        restoring = self._replicator.machine.active_restore
        if restoring is None:
            return "the other restore has just ended; try again"
        name, newest_ms = restoring
        sender = _find_restore_sender(name, self._replicator.status())
        sender_name = "a node" if sender is None else sender.name
        age_s = max(0, self._replicator.time_ms() - newest_ms) / 1000
        return (
            f"wait for it to finish: {sender_name} is sending it, and the latest rows arrived "
            f"{age_s:.0f} s ago. It is aborted {_LOST_AFTER_S + INTERVAL_S:.0f} s after that node "
            f"is lost, or after {ABANDONED_MS // 1000} s without rows"
        )


def _find_restore_sender(name: str, status: RaftStatus) -> Member | None:
    """Return the member that is sending the rows of the restore `name`.

    Return None if the member was removed, or an old restore does not name it.
    """
    member_id = name.rpartition(" ")[2]
    return next((m for m in status.members if m.member_id == member_id), None)
