"""The members of the cluster, for operators: who is there, who leads, who goes."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from .. import limits
from ..errors import CommandRejected, NotApplied, OutcomeUnknown
from ..raft.interface import SYNC_TIME, Member, Order, Replicator
from ..raft.members.membership import CERTIFICATE
from ..state.cluster_commands import RemoveMember, TransferLeader
from ..state.lock_commands import DropLocks
from .access_control.authorization import OPERATOR, Actor, check_right
from .reads import Consistency, check_type
from .writes import Writer

_WAIT_S: Final = 12.0  # the engine ends every order after 10 s and knows better what became of it

log = logging.getLogger("heroctl.raft")


class Members:
    """The members of the cluster: asks the leader, through whichever node this is. Any thread."""

    def __init__(self, replicator: Replicator, writer: Writer) -> None:
        self._replicator = replicator
        self._writer = writer

    def list(self, *, consistency: Consistency = "linearizable") -> tuple[Member, ...]:
        """All members as the leader sees them, after at most 12 s; "stale": as this node does,
        at once. ReadOnly, NoLeader."""
        if consistency == "stale":
            return self._replicator.status().members
        return self._ask(Order.MEMBERS, "")

    def remove(self, member: str, *, revoke: bool = False, actor: Actor = OPERATOR) -> None:
        """Removes a member, by name or id; its node stops itself. When it leads, another one leads
        first. `revoke`: the certificates that it had let nobody in any more. Waits at most 18 s.
        Raises CommandRejected denied or not_found, RecoveryError when the voters that stay and
        answer would be no quorum, NotApplied when nothing was done, and OutcomeUnknown when `list`
        has to show what became of it."""
        check_type("member", member, str)
        check_right(actor, "delete", "operator", member)  # the record may name more than that
        told = f"{member} and revoke its certificates" if revoke else member
        # Before it is done: afterwards this node may be the one that is gone.
        self._writer.note(RemoveMember(told), replace(actor, operator=True))
        self._ask(Order.REMOVE, CERTIFICATE + member if revoke else member)

    def transfer_leader(self, to: str = "", *, actor: Actor = OPERATOR) -> Member:
        """The member that leads from now on: `to`, by name or id, or the most caught-up voter.
        Waits at most 18 s. Raises CommandRejected denied or not_found, RecoveryError for one
        that cannot lead, NotApplied when it did not take over in time."""
        check_type("to", to, str)
        self._writer.note(TransferLeader(to or "*"), actor)
        [leader] = self._ask(Order.TRANSFER, to)
        return leader

    def sync_time(self, *, actor: Actor = OPERATOR) -> float:
        """Move the state's time forward to the clocks, after they were set forward.

        This cannot be undone, so check the clocks first. Writes that are in flight during the jump
        may be refused as request_expired. Blocks for at most 18 s.

        Returns:
            By how many seconds the state's time was behind.

        Raises:
            CommandRejected: The actor may not write `operator`.
            NotApplied: There is no leader, or it did not move the time.
            OutcomeUnknown: No answer came in time; it is safe to repeat the call.
        """
        check_right(actor, "write", "operator", "*")
        lag_ms = self._measure_time_lag_ms()
        self._ask(Order.MEMBERS, SYNC_TIME)
        # Only a log entry carries time. This command changes nothing else, and is always refused.
        with suppress(CommandRejected):
            self._writer.write(DropLocks([]), OPERATOR)
        if self._measure_time_lag_ms() > limits.LEADER_TIME_SLACK_MS:
            raise NotApplied(
                "the leader did not move the state's time",
                hint="try again; if it fails again, compare the clocks and upgrade the leader",
            )
        log.warning("%s moved the state's time forward by %d s", actor.name, lag_ms // 1000)
        return lag_ms / 1000

    def _measure_time_lag_ms(self) -> int:
        return max(0, self._replicator.clock_ms() - self._replicator.time_ms())

    def _ask(self, order: Order, member: str) -> tuple[Member, ...]:
        try:
            return self._replicator.ask_leader(order, member).result(_WAIT_S)
        except TimeoutError as error:
            raise OutcomeUnknown(
                f"no answer of the leader within {_WAIT_S:g} s",
                hint="heroctl cluster members shows what became of it",
            ) from error


def shown(members: Iterable[Member], actor: Actor) -> list[dict[str, Any]]:
    """Members as the API shows them, by name. `lag` counts the log entries behind the leader. Where
    a member is reached is for those who may read `operator`."""
    ordered = sorted(members, key=lambda member: member.name)
    last = next((member.match_index for member in ordered if member.leads), None)
    return [
        {
            "name": member.name,
            "member_id": member.member_id,
            "address": member.address if actor.may("read", "operator", member.name) else None,
            "role": "voter" if member.voter else "learner",
            "voter": member.voter,
            "is_leader": member.leads,
            "is_connected": member.connected,
            "match_index": member.match_index,
            "lag": _lag(member, last),
            "heard_s": _rounded(member.heard_s),
            "clock_ahead_s": _rounded(member.clock_ahead_s),
            "version": member.version,
        }
        for member in ordered
    ]


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 3)


def _lag(member: Member, last: int | None) -> int | None:
    if last is None or member.match_index is None:
        return None
    return max(0, last - member.match_index)
