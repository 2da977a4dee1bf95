"""The audit log: who did what, from where, with what result.

Made of the envelopes that are applied, so it is the same on every node and costs no entry of its
own. It has the names of rows, never their values. What was done to rights and to the cluster itself
has a trail of its own: a busy scheduler must not push it out. Within a trail nobody has a share:
only the oldest records can go and the rest still be verified. Whoever needs every record keeps them
elsewhere as they come.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator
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
from .outcome import Applied, Outcome
from .rows import Rows, checked_text

HEAD_BYTES: Final = 72
RESTORE: Final = 0  # a record has it in place of a command's kind
CHAPTER: Final = 50
BYTES_MAX: Final = 3 * limits.AUDIT_BYTES  # two trails, and what waits in them

# (number, time_ms, revision, actor, source, kind, subject, reason). The subject is a name, or of a
# transaction pairs of kind and name; the reason is None for what was applied.
Record = Any


def _kinds(*commands: type[Command]) -> frozenset[int]:
    return frozenset(command.kind for command in commands)


# What programs write all the time: samples, what was observed of jobs, nodes, tasks and backups,
# secrets sealed anew, locks that come and go. Another choice needs a new version of commands
# (Rows.rules), or a replayed log gives another chain.
LEFT_OUT: Final = _kinds(
    *(c.AppendMetrics, c.ExpireMetrics, c.PutJobStatus, c.ResealSecret, c.PutNodeState),
    *(c.NoteTask, cluster.PutBackupRecord, cluster.StageRows, locks.TakeLock, locks.DropLocks),
    cluster.StageEmptyRows,
)
_OF_TOKENS: Final = _kinds(acl.PutToken, acl.Bootstrap)
_RIGHTS: Final = _kinds(
    *(acl.PutPolicy, acl.DeletePolicy, acl.PutToken, acl.DeleteToken, acl.PutRole, acl.DeleteRole),
    *(acl.Bootstrap, c.PutKeyring, c.CloseKeyring, cluster.SaveSnapshot, cluster.RemoveMember),
    *(cluster.TransferLeader, cluster.DeleteBackupRecord),
    *(cluster.CommitRestore, cluster.AbortRestore),
) | {RESTORE}


def is_restore(record: Record) -> bool:
    """Whether a record is of a restore that was done: with the nodes stopped, or into the running
    cluster."""
    return record[5] in (RESTORE, cluster.CommitRestore.kind) and record[7] is None


class Audit:
    """Both trails. One thread; `copy` is for others."""

    __slots__ = ("number", "rights", "writes")

    def __init__(self, head: bytes = b"") -> None:
        """Goes on behind `head`, as the method gave it; the first log of a cluster without one."""
        if len(head) != HEAD_BYTES:
            head = bytes(HEAD_BYTES)
        self.number = int.from_bytes(head[:8])  # of the newest record
        self.writes = Trail(self.number, head[8:40])
        self.rights = Trail(self.number, head[40:])

    def add(
        self, time_ms: int, actor: str, source: str, kind: int, body: list[Any], outcome: Outcome
    ) -> None:
        """One more record, of a command and its outcome."""
        self.number += 1
        subject, reason = body[0], None
        if type(outcome) is not Applied:
            reason = outcome.reason  # type: ignore[union-attr]
            subject = subject[: limits.NAME_BYTES] if type(subject) is str else ""
        elif type(subject) is not str or kind in _OF_TOKENS:
            subject = _subject(kind, body)
        # Refusals may be made as often as one likes, so they never push out a change of rights.
        trail = self.rights if kind in _RIGHTS and reason is None else self.writes
        trail.waiting.append(
            (self.number, time_ms, outcome.revision, actor, source, kind, subject, reason)
        )
        if len(trail.waiting) >= CHAPTER:
            trail.close_chapter()

    def head(self) -> bytes:
        """The number of the newest record and the digest of both trails: what stands for all of
        it."""
        return self.number.to_bytes(8) + self.writes.digest() + self.rights.digest()

    def fault(self, head: bytes = b"") -> str | None:
        """Where the records do not fit each other, or `head`, which was theirs once; in words."""
        if fault := self.writes.fault() or self.rights.fault():
            return fault
        known = {record[0] for record in self.newest()}
        floor = max(self.writes.floor, self.rights.floor)
        missing = next((n for n in range(floor + 1, self.number + 1) if n not in known), None)
        if missing is not None:
            return f"record {missing} is missing"
        return self._misfit(head) if head else None

    def _misfit(self, head: bytes) -> str | None:
        number = int.from_bytes(head[:8])
        if number > self.number:
            return f"it ends with record {self.number}, the archive was made at record {number}"
        for trail, digest in ((self.writes, head[8:40]), (self.rights, head[40:])):
            if trail.digest_at(number) not in (None, digest):
                return f"something up to record {number} is not as it was for the archive"
        return None

    def reaches(self, head: bytes) -> bool:
        """Whether enough is kept to compare it with `head`."""
        return int.from_bytes(head[:8]) >= min(self.writes.floor, self.rights.floor)

    def newest(self) -> Iterator[Record]:
        """Every record, the newest first."""
        return merge(self.writes.newest(), self.rights.newest(), key=itemgetter(0), reverse=True)

    def copy(self) -> Audit:
        """The same records, for another thread; takes microseconds."""
        other = Audit()
        other.number, other.writes, other.rights = (
            self.number,
            self.writes.copy(),
            self.rights.copy(),
        )
        return other

    def to_bytes(self) -> bytes:
        """Everything, for a dump and for whoever wants to verify it."""
        return pack_frame([self.number, self.writes.to_value(), self.rights.to_value()])

    @classmethod
    def from_bytes(cls, data: bytes) -> Audit:
        """What `to_bytes` gave; ValueError for anything else."""
        audit = cls()
        try:
            audit.number, *trails = unpack(data, max_bytes=BYTES_MAX)
            audit.writes, audit.rights = map(Trail.from_value, trails)
        except TypeError as error:
            raise ValueError(f"no audit log: {error}") from error
        return audit


def note(_rows: Rows, body: list[Any]) -> None:
    """The rule of what changes no row, but shall be in the log: [name]."""
    checked_text("name", body[0])


def words_of(kind: int, subject: object) -> list[str]:
    """What was done, as in `put job web`; a transaction did several things."""
    if isinstance(subject, list | tuple):
        return [words for pair in subject for words in words_of(*pair)]
    # A node that was set back to an older release may have records of commands that it never knew.
    command = "Restore" if kind == RESTORE else getattr(KINDS.get(kind), "__name__", "Command")
    verb_and_noun = re.findall("[A-Z][a-z]+", command)
    return [" ".join([word.lower() for word in verb_and_noun] + [str(subject)] * bool(subject))]


def _subject(kind: int, body: list[Any]) -> object:
    """The names in an applied command whose first field alone does not say it."""
    if kind == c.Transaction.kind:
        return [(part, fields[0]) for part, fields in body[0] if part != EXPECT]
    if kind == acl.PutToken.kind:
        return f"{body[1]} ({body[0]})"
    if kind == acl.Bootstrap.kind:
        return f"{body[0]} in place of all tokens" if body[2] else body[0]
    return ""


class Trail:
    """The newest records of one sort, oldest first, in chapters, each chapter's digest covering the
    one before. They wait as tuples until CHAPTER of them are packed and hashed at once, into bytes
    that do not burden Python's collector: `apply`, which adds them, is the hot path."""

    __slots__ = ("_bytes", "before", "chapters", "floor", "waiting")

    def __init__(self, floor: int = 0, before: bytes = bytes(32)) -> None:
        """Nothing is kept of the records up to the number `floor`; `before` is their digest."""
        self.floor = floor
        self.before = before
        self.chapters: deque[bytes] = deque()  # digest 32 | number of its last record 8 | records
        self.waiting: list[Record] = []
        self._bytes = 0

    def close_chapter(self) -> None:
        """Packs what waits, and drops the oldest chapters when there is too much."""
        content = _content(self.waiting)
        self.waiting = []
        self._keep(sha256(self._last() + content).digest() + content)
        while len(self.chapters) * CHAPTER > limits.AUDIT_ROWS or self._bytes > limits.AUDIT_BYTES:
            oldest = self.chapters.popleft()
            self._bytes -= len(oldest)
            self.floor, self.before = _number(oldest), oldest[:32]

    def _keep(self, chapter: bytes) -> None:
        self.chapters.append(chapter)
        self._bytes += len(chapter)

    def _last(self) -> bytes:
        return self.chapters[-1][:32] if self.chapters else self.before

    def digest(self) -> bytes:
        """What stands for every record so far."""
        if not self.waiting:
            return self._last()
        return sha256(self._last() + _content(self.waiting)).digest()

    def digest_at(self, number: int) -> bytes | None:
        """What `digest` was when the newest record of the log had this number; None when it is
        older than what is kept."""
        last, records = self.before, self.waiting
        for chapter in self.chapters:
            if _number(chapter) > number:
                records = _records(chapter)
                break
            last = chapter[:32]
        until = [record for record in records if record[0] <= number]
        if number < self.floor:
            return None
        return sha256(last + _content(until)).digest() if until else last

    def newest(self) -> Iterator[Record]:
        """Every record, the newest first."""
        yield from reversed(self.waiting)
        for chapter in reversed(self.chapters):
            yield from reversed(_records(chapter))

    def fault(self) -> str | None:
        """The first chapter that does not fit what was before it, in words."""
        last, number = self.before, self.floor
        for chapter in self.chapters:
            if sha256(last + chapter[32:]).digest() != chapter[:32]:
                return f"changed between record {number} and record {_number(chapter)}"
            last, number = chapter[:32], _number(chapter)
        return None

    def copy(self) -> Trail:
        """The same records, for another thread."""
        other = Trail(self.floor, self.before)
        other.chapters, other.waiting = self.chapters.copy(), self.waiting.copy()
        other._bytes = self._bytes
        return other

    def to_value(self) -> list[Any]:
        """For `from_value`."""
        return [self.floor, self.before, list(self.chapters), self.waiting]

    @classmethod
    def from_value(cls, value: list[Any]) -> Trail:
        """What `to_value` gave; TypeError or ValueError for most of anything else."""
        floor, before, chapters, waiting = value
        trail = cls(floor, before)
        for chapter in chapters:
            trail._keep(chapter)
        trail.waiting = waiting
        return trail


def _content(records: list[Record]) -> bytes:
    return int.to_bytes(records[-1][0], 8) + pack_frame(records)


def _number(chapter: bytes) -> int:
    """Of its last record."""
    return int.from_bytes(chapter[32:40])


def _records(chapter: bytes) -> list[Record]:
    found: list[Record] = unpack(chapter[40:], max_bytes=BYTES_MAX)
    return found
