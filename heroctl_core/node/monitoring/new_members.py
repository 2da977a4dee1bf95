"""Record each new member in the audit log, and unexpected ones for the alert `member_joined`."""

from __future__ import annotations

import math
from collections.abc import Mapping

from ...raft.interface import RaftStatus, Replicator
from ...raft.members.membership import find_unlisted_members
from ...services.access_control.authorization import LEADER
from ...services.backup_records.backup_store import NEW_MEMBER_MS
from ...services.backup_records.declarations import FORMER_SIZE, MEMBERS
from ...services.backup_records.record_types import KnownMembers
from ...services.catalogue import Catalogue
from ...state.audit import NEW_MEMBER_PREFIX
from ...state.cluster_commands import SaveSnapshot


class NewMemberRecorder:
    """Compares the members with the record of the known ones. Use it from one thread.

    Until the first join there is no record, and the members that this node first saw are known.
    That join is therefore missed if the leader stops within about a second of it.
    """

    def __init__(
        self,
        replicator: Replicator,
        catalogue: Catalogue,
        stored_ids: list[str],
        configured_peers: Mapping[str, str],
    ) -> None:
        """`stored_ids` are the members in the data directory, of which an empty one has none."""
        self._replicator = replicator
        self._catalogue = catalogue
        self._first_ids = stored_ids
        self._configured_peers = configured_peers
        self._audited: set[str] = set()

    def record(self) -> None:
        """Record the members that have joined since the last record, if this node leads."""
        status = self._replicator.status()
        backups = self._catalogue.backups
        if math.isinf(status.last_contact_s):
            return
        ids = [member.member_id for member in status.members]
        self._first_ids = self._first_ids or ids
        if status.role != "leader":
            return
        known = MEMBERS.read(backups) or KnownMembers(ids=self._first_ids, joined_ms={})
        new = [member for member in status.members if member.member_id not in known["ids"]]
        if not new and not find_replacements(status, self._configured_peers, known["joined_ms"]):
            return
        for member in new:  # After a crash, a second audit record is better than none.
            if member.member_id in self._audited:
                continue
            subject = f"{NEW_MEMBER_PREFIX}{member.name} at {member.address}"
            self._catalogue.writer.write(SaveSnapshot(subject), LEADER)
            self._audited.add(member.member_id)
        now_ms = self._replicator.clock_ms()
        joined_ms = {n: at for n, at in known["joined_ms"].items() if now_ms - at < NEW_MEMBER_MS}
        expected_size = self._count_expected_members()
        if len(ids) > expected_size:
            joined_ms |= {member.name: now_ms for member in new}
        replacements = find_replacements(status, self._configured_peers, joined_ms)
        joined_ms = {name: at for name, at in joined_ms.items() if name not in replacements}
        notified_by = {
            name: senders
            for name, senders in known.get("notified_by", {}).items()
            if joined_ms.get(name) == known["joined_ms"].get(name)
        }
        MEMBERS.write(backups, {"ids": ids, "joined_ms": joined_ms, "notified_by": notified_by})
        if len(ids) >= expected_size:
            FORMER_SIZE.delete(backups)

    def _count_expected_members(self) -> int:
        """Return the size that a restored cluster is growing back to, or 0."""
        if (record := FORMER_SIZE.read(self._catalogue.backups)) is None:
            return 0
        time_ms = self._replicator.time_ms()
        return record.count_expected_members(len(self._configured_peers), time_ms)


def find_replacements(
    status: RaftStatus, peers: Mapping[str, str], joined_ms: Mapping[str, int]
) -> set[str]:
    """Return the new members that have taken a dead voter's place among the configured peers.

    The alert would advise removing the new member, when it is the dead one that has to go. A voter
    that joined later was not replaced; the peers were merely written before it joined.
    """
    others = {m.name: m.address for m in status.members if m.member_id != status.member_id}
    unlisted = find_unlisted_members(others, peers)
    dead = [m.name for m in status.members if m.name in unlisted and m.voter and not m.connected]
    if not dead:
        return set()
    dead_joined_ms = min(joined_ms.get(name, 0) for name in dead)
    listed = {member.name for member in status.members} - unlisted
    return {name for name in listed if joined_ms.get(name, 0) > dead_joined_ms}
