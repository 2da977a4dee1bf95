"""Read the audit log as readable records, and verify its hash chain."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import cache, partial
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Final

from ..base.clock import rfc3339
from ..base.deferred import dataclass
from ..base.redaction import HIDDEN
from ..base.service import Service
from ..errors import Damaged, UsageError
from ..state.audit import DELETE_ROW, PUT_ROW, Audit, Record, describe_action
from ..state.extensions import PREFIX
from .access_control.authorization import OPERATOR, Actor, check_actor_type, check_permission
from .audit_names import RecordDescriber, get_actor_name
from .reads import Consistency, StateReader, check_limit, check_type, document_read

if TYPE_CHECKING:
    from ..responses.cluster import AuditRecordJson

DEFAULT_LIMIT: Final = 100
_DAMAGE_HINT: Final = (
    "compare with other nodes (--addr), and keep this node's data directory as evidence"
)


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """One entry of the audit log.

    Attributes:
        number: The position of the record in the log.
        time_ms: The time of the operation in Unix milliseconds.
        actor: The name of the token, or the local user on the node's machine.
        source: The caller's address, or `local:<uid>`.
        what: The operation, such as `put job web`. A transaction has several. A call is followed by
            the rows that it changed, such as `delete ext-tenants acme`. Their keys are hidden from
            a reader who may not list the extension.
        result: `applied`, or the reason why the operation was rejected.
        revision: The revision that the operation created or, if it was rejected, the revision of
            the state at that time.
        actor_name: The login name of a local user if it is known, `node` for the node's own
            process, and otherwise `actor`.
        description: What happened to a token or data key, such as `delete token ci (ACCESSOR)`.
            It is empty if `what` says everything.
    """

    number: int
    time_ms: int
    actor: str
    source: str
    what: tuple[str, ...]
    result: str
    revision: int
    actor_name: str = ""
    description: str = ""

    def has(self, text: str) -> bool:
        """Return whether `text` occurs in the actor, the operations or the result.

        Args:
            text: The text to look for. Case matters.
        """
        fields = (self.actor, self.actor_name, *self.what, self.description, self.result)
        return any(text in field for field in fields)

    def to_json(self) -> AuditRecordJson:
        """Return the record in the JSON form of the API and the command line."""
        return {
            "number": self.number,
            "time": rfc3339(self.time_ms),
            "actor": self.actor,
            "source": self.source,
            "what": list(self.what),
            "result": self.result,
            "revision": self.revision,
            "actor_name": self.actor_name,
            "description": self.description,
        }


class AuditLog(Service):
    """Read access to the audit log. Requires read permission on `operator/audit`. Thread-safe."""

    def __init__(self, reader: StateReader) -> None:
        self._reader = reader

    @document_read
    def list(
        self,
        *,
        limit: int = DEFAULT_LIMIT,
        after: int | None = None,
        rights: bool = False,
        contains: str = "",
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> list[AuditRecord]:
        """Return the newest audit records, or the records that follow a given one.

        Args:
            limit: The maximum number of records.
            after: Return the first records after this record number instead of the newest ones.
            rights: Return only security-related records: restores, snapshots, members, policies,
                roles, tokens and the keyring.
            contains: Return only records with this text in the actor, the operations or the result.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.

        Returns:
            The records, oldest first.
        """
        check_limit(limit)
        check_type("after", after, int | None)
        check_type("contains", contains, str)
        audit = self._read_audit_log_if_permitted(consistency, actor)
        newest = audit.security.iter_newest_first() if rights else audit.iter_newest_first()
        if after is not None:
            newest = takewhile(lambda record: record[0] > after, newest)
        if not actor.operator:
            may_see = cache(partial(actor.may_see, "extension"))
            newest = (_hide_keys(record, may_see) for record in newest)
        describer = RecordDescriber(audit)
        if contains:
            newest = (
                record for record in newest if _build_audit_record(record, describer).has(contains)
            )
        records = list(islice(newest, limit if after is None else None))[::-1][:limit]
        return [_build_audit_record(record, describer) for record in records]

    def authors(self, revisions: Collection[int], *, actor: Actor = OPERATOR) -> dict[int, str]:
        """Look up the actor who created each revision, in this node's copy of the log.

        This does not need a quorum.

        Args:
            revisions: The revisions to look up.
            actor: The caller whose permissions are checked.

        Returns:
            The actor's name by revision. Revisions older than the log are omitted. The result is
            empty if `actor` may not read the log.
        """
        check_actor_type(actor)
        wanted = set(revisions)
        authors = dict[int, str]()
        if not wanted or not actor.may("read", "operator", "audit"):
            return authors
        oldest = min(wanted)
        for _, _, revision, author, _, _, _, reason, *_ in self._reader.read_audit_log(
            "stale"
        ).iter_newest_first():
            if revision < oldest or len(authors) == len(wanted):
                break
            if reason is None and revision in wanted:
                authors[revision] = author
        return authors

    @document_read
    def chain(self, *, consistency: Consistency = "linearizable", actor: Actor = OPERATOR) -> bytes:
        """Export the audit log as the hash chain that `heroctl audit verify` checks.

        The caller must also be allowed to list each extension whose rows the records name.

        Args:
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.

        Returns:
            All records, encoded, each linked to the previous one.
        """
        audit = self._read_audit_log_if_permitted(consistency, actor)
        if not actor.operator and (names := _list_hidden_extensions(audit, actor)):
            raise actor.build_denial(
                f"export the audit log: it names rows, so that needs list on extension "
                f"{', '.join(names)}"
            )
        return audit.to_bytes()

    def _read_audit_log_if_permitted(self, consistency: Consistency, actor: Actor) -> Audit:
        check_permission(actor, "read", "operator", "audit")
        return self._reader.read_audit_log(consistency)


def verify_chain(chain: bytes, head: bytes = b"") -> int:
    """Verify an audit hash chain and return the number of its newest record.

    Args:
        chain: The result of `AuditLog.chain`.
        head: The chain's latest hash as recorded in a backup archive. The chain must match it.

    Raises:
        Damaged: The records are inconsistent with each other or with `head`. The message says
            where.
        UsageError: `head` is older than every retained record.
    """
    try:
        audit = Audit.from_bytes(chain)
        problem = audit.find_chain_error(head)
        is_head_too_old = bool(head) and not audit.can_verify_head(head)
    except (ValueError, TypeError, IndexError) as error:
        problem = f"it cannot be read: {error}"
    if problem is not None:
        raise Damaged(f"the audit log is damaged: {problem}", hint=_DAMAGE_HINT)
    if is_head_too_old:
        raise UsageError(
            "cannot verify the audit log: the archive is older than every retained audit record",
            hint="use a newer archive",
        )
    return audit.number


def _hide_keys(record: Record, may_see: Callable[[str], bool]) -> Record:
    """Hide the keys of rows that a reader may not list, because a key can be a session id."""
    if isinstance(record[6], str):
        return record
    operations = []
    for kind, name in record[6]:
        table = name.partition("/")[0]
        is_hidden = kind in (PUT_ROW, DELETE_ROW) and not may_see(table.removeprefix(PREFIX))
        operations.append((kind, f"{table}/{HIDDEN}" if is_hidden else name))
    return (*record[:6], operations, *record[7:])


def _list_hidden_extensions(audit: Audit, actor: Actor) -> list[str]:
    """Return the extensions whose keys the log holds, and which the actor may not list."""
    subjects = (record[6] for record in audit.writes.iter_newest_first())
    names = {
        name.partition("/")[0].removeprefix(PREFIX)
        for subject in subjects
        if not isinstance(subject, str)
        for kind, name in subject
        if kind in (PUT_ROW, DELETE_ROW)
    }
    return sorted(name for name in names if not actor.may_see("extension", name))


def _build_audit_record(record: Record, describer: RecordDescriber) -> AuditRecord:
    number, time_ms, revision, actor, source, kind, subject, reason, *_ = record
    what = tuple(describe_action(kind, subject))
    names = get_actor_name(record), describer.describe(record)
    return AuditRecord(number, time_ms, actor, source, what, reason or "applied", revision, *names)
