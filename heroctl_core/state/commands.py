"""The catalog commands that the Raft log can carry, each as a frozen dataclass.

The body of a command is the list of its fields in order, so new fields must be added at the end.
`expect` is the revision that the row must have, 0 if the row must not exist, or None for no check.

To add a field to jobs:

1. Append it to `PutJob` with a default, and name it with the next schema in `added_fields`. Omit it
   in `to_operation` while it has its default, or no job could be written until every voter is
   upgraded.
2. Accept both bodies in state/rules.py and state/validation.py, also inside a transaction, where
   `_find_operation_version` in state/compatibility.py must tell them apart. An old body must
   produce the old row, byte for byte.
3. Old rows do not have the field: add it to `optional_fields` in base/kinds.py, and handle that
   in state/versions.py.
4. Extend `Job`, `put_command` and `put` in services/resources/jobs.py, and `put_job` in
   server/resources.py. OpenAPI, `apply` and transactions follow from that.
5. Extend tests/harness/samples/command_strategies.py and tests/harness/samples/example_commands.py.

tests/unit/state/test_compatibility.py fails if a released write changes its schema, or if a new one
claims a released schema.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self, TypeVar, dataclass_transform

from ..base.deferred import dataclass
from ..base.kinds import KINDS, Kind

EXPECT: Final = 0  # used instead of a command kind for an Expectation in a Transaction


class Command:  # noqa: PLW1641 - `dataclass` gives each command its hash
    """The base class of all state machine commands.

    Attributes:
        kind: The number that identifies the command in the Raft log.
        name: The name of the affected row, if the command affects a single row.
    """

    __slots__ = ()
    if TYPE_CHECKING:
        __match_args__: ClassVar[tuple[str, ...]]
        kind: ClassVar[int]
        since_schema: ClassVar[int]
        added_fields: ClassVar[Mapping[str, int]]
        name: str

    # All commands share these methods. Generating them for each class would slow every start.

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Command) or type(other) is not type(self):
            return NotImplemented
        return self._get_values() == other._get_values()

    def __repr__(self) -> str:
        fields = (f"{name}={getattr(self, name)!r}" for name in self.__match_args__)
        return f"{type(self).__qualname__}({', '.join(fields)})"

    def _get_values(self) -> tuple[object, ...]:
        return tuple(getattr(self, name) for name in self.__match_args__)


C = TypeVar("C", bound=Command)
ROW_COMMANDS: Final[dict[type[Command], Kind]] = {}  # `command` fills this in.


@dataclass_transform(frozen_default=True)
def command(
    kind: int,
    row_kind: str | None = None,
    *,
    since_schema: int,
    added_fields: Mapping[str, int] | None = None,
) -> Callable[[type[C]], type[C]]:
    """Return a decorator that turns a class into a frozen command dataclass.

    `kind` is the number that identifies the command in the Raft log. It must never be reused. For a
    command that simply writes, deletes or reverts one resource, `row_kind` is the resource type,
    such as "job". The type determines the required permission and the default way to apply the
    command.

    `since_schema` is the schema that introduced the command. `added_fields` gives the schema of
    each field that was appended later, in order. state/compatibility.py derives the rest.
    """

    def decorate(cls: type[C]) -> type[C]:
        command_class = dataclass(frozen=True, slots=True, eq=False, repr=False, unsafe_hash=True)(
            cls
        )
        command_class.kind = kind
        command_class.since_schema = since_schema
        command_class.added_fields = added_fields or {}
        if row_kind is not None:
            ROW_COMMANDS[command_class] = KINDS[row_kind]
        return command_class

    return decorate


@dataclass(frozen=True, slots=True, eq=False, repr=False, unsafe_hash=True)
class Deletion(Command):
    """The base class of commands that delete one row by name."""

    name: str
    expect: int | None = None


@dataclass(frozen=True, slots=True, eq=False, repr=False, unsafe_hash=True)
class Reversion(Command):
    """The base class of commands that revert a row to `version`, by default the previous one."""

    name: str
    version: int | None = None
    expect: int | None = None


@dataclass(frozen=True, slots=True, eq=False, repr=False, unsafe_hash=True)
class PrefixDeletion(Command):
    """The base class of commands that delete every row whose name starts with `name`.

    If `digest` is given, the rows must have exactly the names that it was computed from.
    """

    name: str
    digest: bytes | None = None


class DocumentCommand(Command):
    """The base class of commands that can carry a JSON document as canonical msgpack.

    A command that HeroCtl builds remembers which document it has checked, so that the write path
    need not decode it again. The mark is not a field: it never enters the log, and a command that
    is built directly, decoded or copied does not have it.
    """

    __slots__ = ("_checked_document",)

    def _mark_checked(self, document: bytes | None) -> Self:
        """Record that `document` is a result of `encode_json`, and return this command."""
        object.__setattr__(self, "_checked_document", document)
        return self


def get_checked_document(command: object) -> bytes | None:
    """Return the document of a command that is known to be canonical JSON, or None."""
    return getattr(command, "_checked_document", None)


@command(1, "job", since_schema=3)
class PutJob(DocumentCommand):
    """Write a job; `spec` is canonical msgpack."""

    name: str
    spec: bytes
    labels: dict[str, str]
    expect: int | None = None


@command(2, "job", since_schema=3)
class DeleteJob(Deletion):
    """Delete a job that no ingress route refers to."""


@command(21, "job", since_schema=4)
class RevertJob(Reversion):
    """Revert a job to an earlier version."""


@command(18, since_schema=4)
class PutJobStatus(DocumentCommand):
    """Write a job's status, given as canonical msgpack, without changing its spec or revision."""

    name: str
    status: bytes


@command(3, "secret", since_schema=3)
class PutSecret(Command):
    """Write a secret; `sealed` is its encrypted value."""

    name: str
    sealed: bytes
    metadata: dict[str, str]
    expect: int | None = None


@command(62, since_schema=12)
class PutSecretValue(Command):
    """Write a secret like PutSecret, and keep the metadata that it has."""

    name: str
    sealed: bytes
    expect: int | None = None


@command(4, "secret", since_schema=3)
class DeleteSecret(Deletion):
    """Delete a secret."""


@command(64, since_schema=12)
class DeletePrefixOfSecrets(PrefixDeletion):
    """Delete the secrets under a prefix."""


@command(22, "secret", since_schema=4)
class RevertSecret(Reversion):
    """Revert a secret to an earlier version."""


@command(20, since_schema=4)
class ResealSecret(Command):
    """Replace the ciphertexts of a secret and its earlier versions, keeping their values."""

    name: str
    sealed: list[bytes]
    expect: int | None = None


@command(40, "setting", since_schema=8)
class PutSetting(DocumentCommand):
    """Write a setting; `value` is canonical msgpack."""

    name: str
    value: bytes
    expect: int | None = None


@command(41, "setting", since_schema=8)
class DeleteSetting(Deletion):
    """Delete a setting."""


@command(65, since_schema=12)
class DeletePrefixOfSettings(PrefixDeletion):
    """Delete the settings under a prefix."""


@command(42, "setting", since_schema=8)
class RevertSetting(Reversion):
    """Revert a setting to an earlier version."""


# For the kind of each deletion by prefix, the command that deletes one of its rows.
ROW_DELETIONS: Final[dict[int, type[Deletion]]] = {
    DeletePrefixOfSecrets.kind: DeleteSecret,
    DeletePrefixOfSettings.kind: DeleteSetting,
}


@command(43, "task", since_schema=8)
class PutTask(Command):
    """Write the record of a scheduled task at a user's request."""

    name: str
    record: bytes
    expect: int | None = None


@command(44, since_schema=8)
class NoteTask(Command):
    """Write a scheduled task's current run and result for the process that runs the task.

    If `fence` is given, the write is rejected unless the task's lock still has that fencing token.
    """

    name: str
    record: bytes
    expect: int | None = None
    fence: int | None = None


@command(45, "task", since_schema=8)
class DeleteTask(Deletion):
    """Delete a scheduled task."""


@command(15, since_schema=3)
class PutKeyring(Command):
    """Write the keyring (the data keys that encrypt secrets), itself in encrypted form."""

    wrapped: bytes
    expect: int | None = None


@command(19, since_schema=4)
class CloseKeyring(Command):
    """Write the encrypted keyring, and from then on accept only one data key.

    A write of a secret is rejected unless the key with the id `data_key` encrypted it.
    """

    wrapped: bytes
    data_key: bytes
    expect: int | None = None


@command(9, "ingress", since_schema=3)
class PutIngress(Command):
    """Write an ingress route; `spec` has host, path, job, port and tls."""

    name: str
    spec: dict[str, Any]
    expect: int | None = None


@command(52, since_schema=10)
class ClaimIngress(Command):
    """Write a route like PutIngress, unless it takes a host from routes that are not the caller's.

    The caller's routes have a name that matches a glob in `allowed` and none in `denied`.
    """

    name: str
    spec: dict[str, Any]
    expect: int | None
    allowed: list[str]
    denied: list[str]


@command(10, "ingress", since_schema=3)
class DeleteIngress(Deletion):
    """Delete an ingress route."""


@command(11, "node", since_schema=3)
class PutNode(Command):
    """Write a catalog node."""

    name: str
    address: str
    labels: dict[str, str]
    resources: dict[str, int | float]
    expect: int | None = None


@command(12, "node", since_schema=3)
class DeleteNode(Deletion):
    """Delete a catalog node."""


@command(30, since_schema=4)
class PutNodeState(Command):
    """Change the state of a catalog node from `was` to "ready" or "lost".

    A node with `ttl_s` is deleted after it has been lost for that many seconds.
    """

    name: str
    state: str
    was: str | None = None
    ttl_s: int | None = None


@command(50, since_schema=9)
class PutNodeStatus(DocumentCommand):
    """Write a catalog node's status, given as canonical msgpack, without changing its revision."""

    name: str
    status: bytes


@command(31, since_schema=4)
class ExpireNode(Command):
    """Delete a catalog node if it has been lost since `lost_ms`."""

    name: str
    lost_ms: int


@command(13, since_schema=3)
class AppendMetrics(Command):
    """Append metric samples, given as a list of [series, labels, [[time_ms, value], ...]]."""

    samples: list[list[Any]]


@command(14, since_schema=3)
class ExpireMetrics(Command):
    """Delete the metric blocks that end at or before `before_ms`."""

    before_ms: int


@command(16, since_schema=3)
class DeleteMetrics(Command):
    """Delete every metric series that has this name and these labels."""

    series: str
    labels: dict[str, str]


@command(35, since_schema=4)
class CallExtension(Command):
    """Pass a payload to an extension. `version` is the extension's version on the caller."""

    name: str
    version: int
    payload: bytes


@command(51, since_schema=10)
class CommitEffects(Command):
    """Commit what an extension's `apply` returned, if everything that it read is unchanged.

    Attributes:
        name: The name of the extension.
        version: The version of the extension that ran.
        changes: [key, row] for each changed row. A row of None deletes the key.
        refusal: [reason, message] if the call was refused or raised an exception.
        result: The value for the caller.
        reads: [key, digest] for each row that was read. An absent row has the digest None.
        fingerprint: The table's fingerprint, if the call depends on the whole table.
        time_ms: The time that the call read, or 0.
        after: The id of a request that must have an outcome first.
        origin: Identifies the proposing node, so that nodes can take turns.
        turn_ms: How long other nodes should wait for that node if a condition fails.
    """

    name: str
    version: int
    changes: list[list[Any]]
    refusal: list[str] | None
    result: bytes | None
    reads: list[list[Any]]
    fingerprint: bytes | None
    time_ms: int
    after: bytes | None
    origin: bytes
    turn_ms: int


@command(53, since_schema=11)
class StageChanges(Command):
    """Hold some rows for the CommitEffects that follows. This command takes no revision.

    Attributes:
        offset: The number of rows in the call's earlier parts. With 0, a new call begins.
        rows: [key, row] for each row.
    """

    offset: int
    rows: list[list[Any]]


@command(63, since_schema=12)
class RestoreRow(Command):
    """Write a row of an extension as a backup holds it, without running `apply`.

    Attributes:
        name: The name of the extension.
        version: The version of the extension that wrote the backup's table.
        key: The key of the row.
        row: The content of the row.
        digest: The digest that the present row must have, b"" if it must not exist, or None.
    """

    name: str
    version: int
    key: str
    row: bytes
    digest: bytes | None = None


@command(17, since_schema=3)
class Transaction(DocumentCommand):
    """Apply several writes and expectations atomically, given as [[kind, body], ...]."""

    operations: list[list[Any]]


@dataclass(frozen=True, slots=True)
class Expectation:
    """A precondition of a transaction: a row must be at a given revision.

    Attributes:
        table: The table of the row.
        key: The key of the row.
        revision: The required revision, or 0 if the row must not exist.
    """

    table: str
    key: str
    revision: int
