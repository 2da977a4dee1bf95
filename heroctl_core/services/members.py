"""Cluster membership operations: list members, remove one and transfer leadership."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from .. import limits
from ..base.service import Service
from ..base.threads.deadlines import limit_wait
from ..errors import CommandRejected, Conflict, NotApplied, OutcomeUnknown, UsageError
from ..raft.interface import (
    SYNC_TIME,
    AdminOperation,
    Member,
    Replicator,
)
from ..raft.members.membership import CERTIFICATE_PREFIX
from ..state.cluster_commands import PutBackupRecord, RemoveMember, TransferLeader
from ..state.lock_commands import DropLocks
from .access_control.authorization import OPERATOR, Actor, check_permission
from .backup_records.declarations import UPGRADED
from .backup_records.milestones import read_milestone
from .reads import Consistency, StateReader, check_type
from .writes import CommandWriter

if TYPE_CHECKING:
    from ..responses.cluster import MemberJson

# The engine times out admin requests after 10 s, with a more precise error.
_TIMEOUT_S: Final = 12.0

log = logging.getLogger("heroctl.raft")


class Members(Service):
    """The Raft members of the cluster. Requests are forwarded to the leader. Thread-safe."""

    def __init__(
        self,
        replicator: Replicator,
        writer: CommandWriter,
        trusts_derived_ca: Callable[[], bool] = lambda: False,
    ) -> None:
        self._replicator = replicator
        self._writer = writer
        self._reader = StateReader(replicator)
        self._trusts_derived_ca = trusts_derived_ca

    def list(self, *, consistency: Consistency = "linearizable") -> tuple[Member, ...]:
        """Return all members of the cluster.

        Args:
            consistency: "linearizable" asks the leader and blocks for at most 12 s. "stale" returns
                this node's view immediately.

        Raises:
            NotApplied: The cluster has no leader or no quorum.
            OutcomeUnknown: The leader did not respond in time.
        """
        if consistency == "stale":
            return self._replicator.status().members
        return self._send_admin_request_to_leader(AdminOperation.MEMBERS, "")

    def remove(self, member: str, *, revoke: bool = False, actor: Actor = OPERATOR) -> None:
        """Remove a member from the cluster. Its node then stops.

        If the member is the leader, leadership is transferred first. This blocks for at most 18 s.

        Args:
            member: The name or id of the member.
            revoke: Also revoke the member's certificates.
            actor: The caller whose permissions are checked.

        Raises:
            Denied: The actor does not have permission.
            UsageError: `revoke` is set, but this node trusts the CA of `tls.auto`.
            NotFound: There is no such member.
            RecoveryError: The remaining reachable voters would not form a quorum.
            NotApplied: Nothing was changed.
            OutcomeUnknown: The member may have been removed. Check with `list`.
        """
        check_type("member", member, str)
        actor = self._writer.confirm_actor(actor)
        check_permission(actor, "delete", "operator", member)  # The audit record may add more text.
        if revoke and self._trusts_derived_ca():
            raise UsageError(
                f"{member} cannot be revoked: with tls.auto, or its CA in tls.ca_file, a machine "
                "that has the key can issue itself a certificate with any name",
                hint="remove it without the revoke option, then change the key on all other nodes",
            )
        description = f"{member} and revoke its certificates" if revoke else member
        # Write the audit record first, because this node may be the one that is removed.
        self._writer.record_in_audit_log(RemoveMember(description), replace(actor, operator=True))
        self._send_admin_request_to_leader(
            AdminOperation.REMOVE, CERTIFICATE_PREFIX + member if revoke else member
        )

    def transfer_leader(self, to: str = "", *, actor: Actor = OPERATOR) -> Member:
        """Transfer leadership to another voter. This blocks for at most 18 s.

        Args:
            to: The name or id of the new leader. By default, the most up-to-date voter is chosen.
            actor: The caller whose permissions are checked.

        Returns:
            The new leader.

        Raises:
            Denied: The actor does not have permission.
            NotFound: There is no such member.
            RecoveryError: The member cannot become the leader.
            NotApplied: The member did not take over in time.
        """
        check_type("to", to, str)
        actor = self._writer.confirm_actor(actor)
        self._writer.record_in_audit_log(TransferLeader(to or "*"), actor)
        [leader] = self._send_admin_request_to_leader(AdminOperation.TRANSFER, to)
        return leader

    def sync_time(self, *, actor: Actor = OPERATOR) -> float:
        """Advance the replicated state's clock to wall-clock time after a forward clock step.

        This cannot be undone, so check the clocks first. Writes that are in flight during the jump
        may be refused as request_expired. Blocks for at most 18 s.

        Args:
            actor: The caller whose permissions are checked.

        Returns:
            By how many seconds the state's time was behind.

        Raises:
            Denied: The actor may not write `operator`.
            NotApplied: There is no leader, or it did not move the time.
            OutcomeUnknown: No answer came in time; it is safe to repeat the call.
        """
        actor = self._writer.confirm_actor(actor)
        check_permission(actor, "write", "operator", "*")
        lag_ms = self._measure_state_time_lag_ms()
        self._send_admin_request_to_leader(AdminOperation.MEMBERS, SYNC_TIME)
        # Only a log entry carries time. This command changes nothing else, and is always refused.
        with suppress(CommandRejected):
            self._writer.write(DropLocks([]), OPERATOR)
        if self._measure_state_time_lag_ms() > limits.LEADER_TIME_SLACK_MS:
            raise NotApplied(
                "the leader did not advance the state time",
                hint="try again; if it fails again, compare the clocks",
            )
        log.warning("%s moved the state's time forward by %d s", actor.name, lag_ms // 1000)
        return lag_ms / 1000

    def confirm_upgrade(self, *, actor: Actor = OPERATOR) -> int:
        """Record that every member protects the settings under `heroctl/allocations/`.

        Until then, anyone who may write settings might write allocations. The scheduler calls this
        before it places a job. Only the first successful call writes anything.

        Args:
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the record, which `upgraded_revision` returns from now on.

        Raises:
            Denied: The actor may not write `operator`.
            NotApplied: The cluster has no quorum.
        """
        actor = self._writer.confirm_actor(actor)
        check_permission(actor, "write", "operator", "*")
        if revision := read_milestone(self._reader, UPGRADED):
            return revision
        with suppress(Conflict):  # Another caller was faster.
            self._writer.write(PutBackupRecord(UPGRADED.name, UPGRADED.encode({}), 0), OPERATOR)
        return read_milestone(self._reader, UPGRADED)

    def _measure_state_time_lag_ms(self) -> int:
        return max(0, self._replicator.clock_ms() - self._replicator.time_ms())

    def _send_admin_request_to_leader(
        self, request: AdminOperation, member: str
    ) -> tuple[Member, ...]:
        timeout_s = limit_wait(_TIMEOUT_S)
        try:
            return self._replicator.send_admin_request(request, member).result(timeout_s)
        except TimeoutError as error:
            raise OutcomeUnknown(
                f"the leader did not respond within {timeout_s:g} s",
                hint="check the result with heroctl cluster members",
            ) from error


def serialize_members(members: Iterable[Member], actor: Actor) -> list[MemberJson]:
    """Convert members to the JSON form of the API, sorted by name.

    `lag` is the number of log entries by which a member trails the leader. Addresses are included
    only if `actor` may read `operator`.
    """
    ordered = sorted(members, key=lambda member: member.name)
    leader_index = next((member.match_index for member in ordered if member.leads), None)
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
            "lag": _count_lag_entries(member, leader_index),
            "heard_s": _round_seconds(member.heard_s),
            "clock_ahead_s": _round_seconds(member.clock_ahead_s),
            "sync_s": member.sync_s,
            "rtt_s": member.rtt_s,
            "version": member.version,
        }
        for member in ordered
    ]


def _round_seconds(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 3)


def _count_lag_entries(member: Member, leader_index: int | None) -> int | None:
    if leader_index is None or member.match_index is None:
        return None
    return max(0, leader_index - member.match_index)
