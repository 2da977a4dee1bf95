"""The audit log, which records the actor, source address and result of each command.

Records are derived from applied commands, so the log is identical on every node and needs no Raft
entries of its own. It contains the names of rows but never their values.

Changes to permissions and to the cluster itself go into a separate trail, so that a busy scheduler
cannot evict them. There are no quotas within a trail, because the remaining records can be verified
only if the oldest are dropped first. To keep every record, export them continuously.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from heapq import merge
from operator import itemgetter
from typing import Any, Final

from .. import limits
from ..base.codec import pack_frame, unpack
from . import acl_commands as acl
from . import cluster_commands as cluster
from . import commands as c
from . import lock_commands as locks
from .command_kinds import KINDS
from .commands import EXPECT, Command
from .compatibility import AUDIT_NAMES_VERSION
from .events import Event
from .extensions import is_application_table
from .outcome import Applied, Outcome
from .rows import StateRows, require_text

HEAD_BYTES: Final = 72
RESTORE: Final = 0  # used instead of a command kind in the record of an offline restore
# These are used likewise in a record's list of operations, for the row `ext-NAME/KEY`.
PUT_ROW: Final = -1
DELETE_ROW: Final = -2
# A new member receives the whole state, so it is recorded as a saved snapshot with this subject
# prefix. Every release can apply that, unlike a dedicated command.
NEW_MEMBER_PREFIX: Final = "for new member "
KEY_CHANGE_PREFIX: Final = "for key change "  # A change of the cluster key is recorded likewise.
RECORDS_PER_BLOCK: Final = 50
BYTES_MAX: Final = 3 * limits.AUDIT_BYTES  # two trails and their pending records

# (number, time_ms, revision, actor, source, kind, subject, reason). The subject is a name, or pairs
# of kind and name for a transaction, or a call or deletion by prefix that changed rows. The reason
# is None if the command was applied. The fields of AuditNames follow if the command had any.
Record = Any
_NAME_SEPARATOR: Final = "\0"


@dataclass(frozen=True, slots=True)
class AuditNames:
    """The names that a record stores beside the ids. Either may be empty.

    From AUDIT_NAMES_VERSION on, they can follow the source in the envelope of a command.

    Attributes:
        user: The login name of an actor `local:<uid>`.
        revoked_token: The token that the command deletes or gives a new secret.
    """

    user: str = ""
    revoked_token: str = ""

    @staticmethod
    def from_record(record: Record) -> AuditNames:
        return AuditNames(*record[8:])

    def append_to(self, source: str) -> str:
        """Return the source field of an envelope that carries these names."""
        text = _NAME_SEPARATOR.join((source, self.user, self.revoked_token))
        return text[: limits.ACTOR_CHARACTERS]


def _collect_command_kinds(*commands: type[Command]) -> frozenset[int]:
    return frozenset(command.kind for command in commands)


# Frequent automatic writes are not audited: metric samples, the status of jobs, nodes, tasks and
# backups, re-encrypted secrets, and lock traffic. Changing this set requires a new command version
# (StateRows.command_version); otherwise replaying the log would produce another hash chain.
UNAUDITED_KINDS: Final = _collect_command_kinds(
    *(c.AppendMetrics, c.ExpireMetrics, c.PutJobStatus, c.ResealSecret, c.PutNodeState),
    *(c.NoteTask, cluster.PutBackupRecord, cluster.StageRows),
    *(locks.TakeLock, locks.DropLocks, locks.HoldLock, locks.ReleaseLock),
    *(cluster.StageEmptyRows, c.PutNodeStatus, c.StageChanges),
)
# The audit log shows these variants as the plain write that their caller has asked for.
_SHOWN_AS: Final = {c.ClaimIngress.kind: c.PutIngress.kind, c.PutSecretValue.kind: c.PutSecret.kind}
_TOKEN_KINDS: Final = _collect_command_kinds(acl.PutToken, acl.Bootstrap)
SECURITY_KINDS: Final = _collect_command_kinds(
    *(acl.PutPolicy, acl.DeletePolicy, acl.PutToken, acl.DeleteToken, acl.PutRole, acl.DeleteRole),
    *(acl.Bootstrap, c.PutKeyring, c.CloseKeyring, cluster.SaveSnapshot, cluster.RemoveMember),
    *(cluster.TransferLeader, cluster.DeleteBackupRecord, cluster.PutSharedConfig),
    *(cluster.CommitRestore, cluster.AbortRestore),
) | {RESTORE}


def is_restore(record: Record) -> bool:
    """Check whether an audit record describes a successful offline or online restore."""
    return record[5] in (RESTORE, cluster.CommitRestore.kind) and record[7] is None


class Audit:
    """The audit log, which consists of one trail for permissions and one for other writes.

    It is not thread-safe. Use `copy` to read it from another thread.
    """

    __slots__ = ("number", "security", "writes")

    def __init__(self, chain_head: bytes = b"") -> None:
        """Create an audit log that continues an existing hash chain, or starts a new one.

        `chain_head` is the newest record number and the digests of an earlier log, as `Audit.head`
        returns them. If it is empty, the log starts at record 0.
        """
        if len(chain_head) != HEAD_BYTES:
            chain_head = bytes(HEAD_BYTES)
        self.number = int.from_bytes(chain_head[:8])  # the number of the newest record
        self.writes = AuditTrail(self.number, chain_head[8:40])
        self.security = AuditTrail(self.number, chain_head[40:])

    def add(
        self,
        time_ms: int,
        actor: str,
        source: str,
        kind: int,
        body: list[Any],
        outcome: Outcome,
        version: int = 0,
        changed_rows: Sequence[tuple[int, str]] = (),
    ) -> None:
        """Append a record of a command, which has the command `version`, and of its outcome.

        `changed_rows` is the result of `list_changed_rows`.
        """
        self.number += 1
        subject = body[0]
        reason = None
        if type(outcome) is not Applied:
            reason = outcome.reason  # type: ignore[union-attr]
            subject = subject[: limits.NAME_BYTES] if type(subject) is str else ""
        elif type(subject) is not str or kind in _TOKEN_KINDS:
            subject = _extract_audit_subject(kind, body)
        if changed_rows:
            subject = [*(subject if type(subject) is list else [(kind, subject)]), *changed_rows]
        # Anyone can cause any number of rejections, so they must never evict a permission change.
        trail = self.security if kind in SECURITY_KINDS and reason is None else self.writes
        record: Record = (
            self.number,
            time_ms,
            outcome.revision,
            actor,
            source,
            kind,
            subject,
            reason,
        )
        if version >= AUDIT_NAMES_VERSION:
            address, *names = source.split(_NAME_SEPARATOR, 2)
            record = (*record[:4], address, *record[5:], *names)
        trail.pending.append(record)
        # Fifty deletions by prefix in one block could exceed what a Raft snapshot may hold.
        is_large = kind in c.ROW_DELETIONS and len(changed_rows) > limits.TRANSACTION_OPERATIONS
        if is_large or len(trail.pending) >= RECORDS_PER_BLOCK:
            trail.pack_pending_records_into_block()

    def head(self) -> bytes:
        """Return the head of the hash chain: the newest record number and both trail digests."""
        return self.number.to_bytes(8) + self.writes.digest() + self.security.digest()

    def find_chain_error(self, head: bytes = b"") -> str | None:
        """Verify the audit log's hash chain; return the first error, or None if it is intact.

        `head` is an optional earlier result of `Audit.head`, such as the one stored in an archive.
        The records that it covers must not have changed since.
        """
        if error := self.writes.find_chain_error() or self.security.find_chain_error():
            return error
        known = {record[0] for record in self.iter_newest_first()}
        floor = max(self.writes.floor, self.security.floor)
        missing = next((n for n in range(floor + 1, self.number + 1) if n not in known), None)
        if missing is not None:
            return f"record {missing} is missing"
        return self._find_chain_head_mismatch(head) if head else None

    def _find_chain_head_mismatch(self, chain_head: bytes) -> str | None:
        number = int.from_bytes(chain_head[:8])
        if number > self.number:
            return f"the log ends at record {self.number}, but the archive has record {number}"
        for trail, digest in ((self.writes, chain_head[8:40]), (self.security, chain_head[40:])):
            if trail.compute_digest_at_record(number) not in (None, digest):
                return f"the records up to {number} have changed since the archive was made"
        return None

    def can_verify_head(self, head: bytes) -> bool:
        """Check whether the log still has the records needed to verify an earlier chain hash."""
        return int.from_bytes(head[:8]) >= min(self.writes.floor, self.security.floor)

    def iter_newest_first(self) -> Iterator[Record]:
        """Iterate over the records of both trails, newest first."""
        return merge(
            self.writes.iter_newest_first(),
            self.security.iter_newest_first(),
            key=itemgetter(0),
            reverse=True,
        )

    def copy(self) -> Audit:
        """Return a copy for use in another thread. This takes microseconds."""
        other = Audit()
        other.number = self.number
        other.writes = self.writes.copy()
        other.security = self.security.copy()
        return other

    def to_bytes(self) -> bytes:
        """Serialize the whole log, for a Raft snapshot or for verification."""
        return pack_frame([self.number, self.writes.to_value(), self.security.to_value()])

    @classmethod
    def from_bytes(cls, data: bytes) -> Audit:
        """Deserialize the output of `to_bytes`, or raise ValueError."""
        audit = cls()
        try:
            audit.number, *trails = unpack(data, max_bytes=BYTES_MAX)
            audit.writes, audit.security = map(AuditTrail.from_value, trails)
        except TypeError as error:
            raise ValueError(f"cannot decode the audit log: {error}") from error
        return audit


def apply_audit_only(_rows: StateRows, body: list[Any]) -> None:
    """Apply a command that changes no row and exists only to be audited. The body is [name]."""
    require_text("name", body[0])


def list_changed_rows(kind: int, events: list[Event]) -> list[tuple[int, str]]:
    """Return the operations that an audit record lists for rows that its command does not name."""
    if kind in c.ROW_DELETIONS:
        deletion = c.ROW_DELETIONS[kind].kind
        return [(deletion, event[2]) for event in events]
    return [
        (DELETE_ROW if is_deleted else PUT_ROW, f"{table}/{key}")
        for _, table, key, _, is_deleted in events
        if is_application_table(table)
    ]


def describe_action(kind: int, subject: object) -> list[str]:
    """Describe an audited command, such as `put job web`, with one item per operation."""
    if isinstance(subject, list | tuple):
        return [words for pair in subject for words in describe_action(*pair)]
    if kind in (PUT_ROW, DELETE_ROW):
        table, _, key = str(subject).partition("/")
        return [f"{'put' if kind == PUT_ROW else 'delete'} {table} {key}"]
    if kind == cluster.SaveSnapshot.kind and str(subject).startswith(NEW_MEMBER_PREFIX):
        return [f"add member {str(subject).removeprefix(NEW_MEMBER_PREFIX)}"]
    if kind == cluster.SaveSnapshot.kind and str(subject).startswith(KEY_CHANGE_PREFIX):
        return [f"change key {str(subject).removeprefix(KEY_CHANGE_PREFIX)}"]
    kind = _SHOWN_AS.get(kind, kind)
    # After a downgrade, the log may contain records of commands that this release does not know.
    command = "Restore" if kind == RESTORE else getattr(KINDS.get(kind), "__name__", "Command")
    name_parts = re.findall("[A-Z][a-z]+", command)
    return [" ".join([word.lower() for word in name_parts] + [str(subject)] * bool(subject))]


def _extract_audit_subject(kind: int, body: list[Any]) -> object:
    """Return the name of what an applied command changed, for its audit record.

    For a transaction, return the command kind and row name of each write. Restored rows are left
    to `list_changed_rows`.
    """
    if kind == c.Transaction.kind:
        return [
            (c.CallExtension.kind if part == c.CommitEffects.kind else part, fields[0])
            for part, fields in body[0]
            if part not in (EXPECT, c.RestoreRow.kind)
        ]
    if kind == acl.PutToken.kind:
        return f"{body[1]} ({body[0]})"
    if kind == acl.Bootstrap.kind:
        return f"{body[0]} in place of all tokens" if body[2] else body[0]
    return ""


class AuditTrail:
    """The newest audit records of one category, oldest first, in a chain of hashed blocks.

    Each block's digest covers the previous digest. Records are added in `apply`, which is the hot
    path, so they stay tuples until RECORDS_PER_BLOCK of them can be packed and hashed together. The
    resulting bytes put no load on the garbage collector.
    """

    __slots__ = ("_bytes", "blocks", "floor", "floor_digest", "pending")

    def __init__(self, floor: int = 0, floor_digest: bytes = bytes(32)) -> None:
        """Create an empty chain of audit records that starts after record number `floor`.

        `floor_digest` is the hash of the chain up to and including that record.
        """
        self.floor = floor
        self.floor_digest = floor_digest
        # Each block is its digest (32 bytes), its last record number (8 bytes) and its records.
        self.blocks: deque[bytes] = deque()
        self.pending: list[Record] = []
        self._bytes = 0

    def pack_pending_records_into_block(self) -> None:
        """Pack the pending records into a block, and drop the oldest blocks if over the limits."""
        content = _encode_records(self.pending)
        self.pending = []
        self._append_block(sha256(self._last_block_digest() + content).digest() + content)
        while (
            len(self.blocks) * RECORDS_PER_BLOCK > limits.AUDIT_ROWS
            or self._bytes > limits.AUDIT_BYTES
        ):
            oldest = self.blocks.popleft()
            self._bytes -= len(oldest)
            self.floor = _last_record_number(oldest)
            self.floor_digest = oldest[:32]

    def _append_block(self, block: bytes) -> None:
        self.blocks.append(block)
        self._bytes += len(block)

    def _last_block_digest(self) -> bytes:
        return self.blocks[-1][:32] if self.blocks else self.floor_digest

    def digest(self) -> bytes:
        """Return the digest that covers every record so far."""
        if not self.pending:
            return self._last_block_digest()
        return sha256(self._last_block_digest() + _encode_records(self.pending)).digest()

    def compute_digest_at_record(self, number: int) -> bytes | None:
        """Return the digest as of record `number`, or None if that is no longer retained."""
        last = self.floor_digest
        records = self.pending
        for block in self.blocks:
            if _last_record_number(block) > number:
                records = _decode_records(block)
                break
            last = block[:32]
        covered = [record for record in records if record[0] <= number]
        if number < self.floor:
            return None
        return sha256(last + _encode_records(covered)).digest() if covered else last

    def iter_newest_first(self) -> Iterator[Record]:
        yield from reversed(self.pending)
        for block in reversed(self.blocks):
            yield from reversed(_decode_records(block))

    def find_chain_error(self) -> str | None:
        """Describe the first block whose digest does not match the chain, or return None."""
        last = self.floor_digest
        number = self.floor
        for block in self.blocks:
            if sha256(last + block[32:]).digest() != block[:32]:
                return f"changed between record {number} and record {_last_record_number(block)}"
            last = block[:32]
            number = _last_record_number(block)
        return None

    def copy(self) -> AuditTrail:
        """Return a copy for use in another thread."""
        other = AuditTrail(self.floor, self.floor_digest)
        other.blocks = self.blocks.copy()
        other.pending = self.pending.copy()
        other._bytes = self._bytes
        return other

    def to_value(self) -> list[Any]:
        """Convert the trail to a list that msgpack can encode."""
        return [self.floor, self.floor_digest, list(self.blocks), self.pending]

    @classmethod
    def from_value(cls, value: list[Any]) -> AuditTrail:
        """Rebuild a trail from `to_value`. Most invalid input raises TypeError or ValueError."""
        floor, before, blocks, pending = value
        trail = cls(floor, before)
        for block in blocks:
            trail._append_block(block)
        trail.pending = pending
        return trail


def _encode_records(records: list[Record]) -> bytes:
    return int.to_bytes(records[-1][0], 8) + pack_frame(records)


def _last_record_number(block: bytes) -> int:
    return int.from_bytes(block[32:40])


def _decode_records(block: bytes) -> list[Record]:
    records: list[Record] = unpack(block[40:], max_bytes=BYTES_MAX)
    return records
