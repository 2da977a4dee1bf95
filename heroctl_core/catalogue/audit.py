"""The audit log for people: its records in words, and whether they are whole."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from itertools import islice, takewhile
from typing import Any, Final

from ..base.clock import rfc3339
from ..errors import Damaged, UsageError
from ..state.audit import Audit, words_of
from .access_control.authorization import OPERATOR, Actor, check_actor, check_right
from .reads import Consistency, Reader, check_limit, check_type, reading

NEWEST: Final = 100
_HINT: Final = "compare with other nodes (--addr) and keep the data folder of this one for a report"


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """What somebody did. `result` is `applied`, or why the state refused it. `revision` is that
    which it made; of what was refused, the one that the state had."""

    number: int
    time_ms: int
    actor: str  # the name of a token, or who it was on the node's machine
    source: str  # an address, or `local:<uid>`
    what: tuple[str, ...]  # as in `put job web`; of a transaction several
    result: str
    revision: int

    def has(self, text: str) -> bool:
        """Whether it has that text in who it was, what was done, or the result."""
        return any(text in each for each in (self.actor, *self.what, self.result))

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return {
            "number": self.number,
            "time": rfc3339(self.time_ms),
            "actor": self.actor,
            "source": self.source,
            "what": list(self.what),
            "result": self.result,
            "revision": self.revision,
        }


class AuditLog:
    """Reads the audit log, for who may read `operator/audit`. Any thread."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    @reading
    def list(
        self,
        *,
        limit: int = NEWEST,
        after: int | None = None,
        rights: bool = False,
        contains: str = "",
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> list[AuditRecord]:
        """The newest records, or the first ones behind the number `after`; oldest first. `rights`:
        only restores, snapshots, members, policies, roles, tokens and the keyring. `contains`: only
        those with this text in who it was, what was done, or the result."""
        check_limit(limit)
        check_type("after", after, int | None)
        check_type("contains", contains, str)
        audit = self._audit(consistency, actor)
        newest = audit.rights.newest() if rights else audit.newest()
        if after is not None:
            newest = takewhile(lambda record: record[0] > after, newest)
        if contains:
            newest = (record for record in newest if _of(*record).has(contains))
        found = list(islice(newest, limit if after is None else None))[::-1][:limit]
        return [_of(*record) for record in found]

    def authors(self, revisions: Collection[int], *, actor: Actor = OPERATOR) -> dict[int, str]:
        """Who made each of these revisions: without those that are older than the log, and nothing
        for who may not read it. This node's copy, at once."""
        check_actor(actor)
        wanted, found = set(revisions), dict[int, str]()
        if not wanted or not actor.may("read", "operator", "audit"):
            return found
        oldest = min(wanted)
        for _, _, revision, by, _, _, _, reason in self._reader.audit("stale").newest():
            if revision < oldest or len(found) == len(wanted):
                break
            if reason is None and revision in wanted:
                found[revision] = by
        return found

    @reading
    def chain(self, *, consistency: Consistency = "linearizable", actor: Actor = OPERATOR) -> bytes:
        """All records as bytes, each bound to the one before: what `heroctl audit verify`
        checks."""
        return self._audit(consistency, actor).to_bytes()

    def _audit(self, consistency: Consistency, actor: Actor) -> Audit:
        check_right(actor, "read", "operator", "audit")
        return self._reader.audit(consistency)


def verify(chain: bytes, head: bytes = b"") -> int:
    """The number of the newest record. Damaged with the place where the records do not fit each
    other, or `head`, which an archive has (snapshot.archive.Archive.audit_head); UsageError when
    nothing from so long ago is kept."""
    try:
        audit = Audit.from_bytes(chain)
        fault = audit.fault(head)
        is_lost = bool(head) and not audit.reaches(head)
    except (ValueError, TypeError, IndexError) as error:
        fault = f"it cannot be read: {error}"
    if fault is not None:
        raise Damaged(f"the audit log is not whole: {fault}", hint=_HINT)
    if is_lost:
        raise UsageError(
            "the archive is older than all records that are kept", hint="take a newer archive"
        )
    return audit.number


def _of(
    number: int,
    time_ms: int,
    revision: int,
    actor: str,
    source: str,
    kind: int,
    subject: object,
    reason: str | None,
) -> AuditRecord:
    what = tuple(words_of(kind, subject))
    return AuditRecord(number, time_ms, actor, source, what, reason or "applied", revision)
