"""Encode commands for the Raft log, and determine which releases can apply them.

A command is proposed only when every voter knows its schema. Replaying the log of an older release
must have the same effects as it had originally.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, TypeGuard

from ..base.codec import pack, unpack
from ..kinds import TRANSACTIONAL_KINDS
from .acl_commands import PutPolicy, PutToken
from .cluster_commands import (
    AbortRestore,
    CommitRestore,
    DeleteBackupRecord,
    PutBackupRecord,
    PutSharedConfig,
    StageEmptyRows,
    StageRows,
)
from .command_kinds import FIELD_COUNTS, KINDS, from_operation, to_operation
from .commands import EXPECT, CallExtension, Command, PutJobStatus, PutNodeStatus, Transaction

# The newest command version. A rule whose effect changes must check `StateRows.command_version`:
# replaying the log must produce the same rows as on other nodes, so an old command keeps its old
# effect. Each command is encoded with the oldest version whose nodes apply it as this release does.
# See `_choose_command_version`.
VERSION: Final = 4
SCHEMA: Final = 9  # incremented by each release that adds commands
LOCKS_SCHEMA: Final = 8  # Nodes with this schema also understand the lock messages.
OLDEST_SCHEMA: Final = 3  # Nodes with an older schema cannot form a cluster with this release.
REQUEST_ID_BYTES: Final = 16
_STAMP_BYTES: Final = 6  # In a request id, 10 random bytes follow the timestamp.
_STAMP_RANGE_MS: Final = 7 * 24 * 3600 * 1000


def new_request_id(time_ms: int, random: bytes) -> bytes:
    """Build a request id from a timestamp and 10 random bytes, as UUIDv7 does.

    A retry thus carries the time of the first attempt. If the outcome is no longer remembered, the
    retry can be rejected instead of being applied twice.

    Args:
        time_ms: The time of the first attempt, in milliseconds since the Unix epoch.
        random: At least 10 random bytes. The rest is ignored.

    Returns:
        The request id, which has 16 bytes.
    """
    return time_ms.to_bytes(_STAMP_BYTES) + random[: REQUEST_ID_BYTES - _STAMP_BYTES]


def request_stamp_ms(request_id: bytes, now_ms: int) -> int:
    """Return the timestamp in a request id, or `now_ms` if the id carries no recent time."""
    stamp_ms = int.from_bytes(request_id[:_STAMP_BYTES])
    return stamp_ms if abs(stamp_ms - now_ms) <= _STAMP_RANGE_MS else now_ms


class UnknownKind(ValueError):
    """This release does not know the kind or version of a command."""


_VERSION_3_SCHEMA: Final = 8  # the schema that introduced command version 3
_VERSION_4_SCHEMA: Final = 9

# For each kind, the length and schema of its bodies from before fields were appended. Older logs
# contain them, and nodes of an older release write them during an upgrade.
_LEGACY_BODIES: Final = {PutToken.kind: {6: OLDEST_SCHEMA}, CommitRestore.kind: {5: 5, 6: 6, 7: 7}}


@dataclass(frozen=True, slots=True)
class Envelope:
    """A command with its actor, source address, request time and idempotent request id."""

    request_id: bytes  # 16 random bytes
    request_ms: int  # the time of the request, by the clock of the node that received it
    actor: str
    source: str
    command: Command


def encode(envelope: Envelope) -> bytes:
    """Encode an envelope for the Raft log. See `encode_parts` for the format."""
    kind, body = to_operation(envelope.command)
    return encode_parts(
        envelope.request_id, envelope.request_ms, envelope.actor, envelope.source, kind, body
    )


def encode_parts(
    request_id: bytes,
    request_ms: int,
    actor: str,
    source: str,
    kind: int,
    body: list[Any],
    *,
    is_upgraded: bool = False,
) -> bytes:
    """Encode an envelope as the msgpack list [kind, version, id, ms, actor, source, body].

    `is_upgraded` means that every member supports SCHEMA. A job status then records its revision.

    Raises:
        TypeError: msgpack cannot encode the type of a value.
        OverflowError: An integer is out of range.
    """
    version = _choose_command_version(kind, body) if kind in _MAY_NEED_VERSION_3 else 2
    if is_upgraded and kind == PutJobStatus.kind:
        version = 4
    return pack([kind, version, request_id, request_ms, actor, source, body])


V2_KINDS: Final = range(1, 37)
# The tables that an expectation may name in a transaction of command version 2.
V2_EXPECTATION_TABLES: Final = frozenset({"ingress", "jobs", "nodes", "secrets"})
EXPECTATION_TABLES: Final = frozenset({"locks", *(k.table for k in TRANSACTIONAL_KINDS.values())})
RESOURCES_ADDED_IN_V3: Final = frozenset({"lock", "setting", "task"})
# The resources and actions of policy rules that older command versions do not know.
UNKNOWN_IN_VERSION: Final = {
    1: RESOURCES_ADDED_IN_V3 | {"backup", "extension", "run", "status"},
    2: RESOURCES_ADDED_IN_V3 | {"run"},
    3: frozenset({"run"}),
}
_MAY_NEED_VERSION_3: Final = {PutPolicy.kind, Transaction.kind} | set(KINDS).difference(V2_KINDS)


def is_command_kind_in_version(kind: int, version: int) -> bool:
    """Check whether a kind of command exists in the given command format version."""
    return version >= 3 or kind in V2_KINDS


def get_expectation_tables(version: int) -> frozenset[str]:
    """Return the tables whose row revisions a transaction may use as preconditions.

    The set depends on `version`, the format version of the transaction command.
    """
    return EXPECTATION_TABLES if version >= 3 else V2_EXPECTATION_TABLES


def _choose_command_version(kind: int, body: list[Any]) -> int:
    """Return the format version with which to write a command to the Raft log.

    The result is 4 for a policy that names the action `run`. It is 3 if a node that supports only
    version 2 would not know the command, one of its policy rules or one of its transaction
    operations. Otherwise it is 2.
    """
    if kind == PutPolicy.kind:
        if any(map(_policy_rule_needs_command_version_4, body[1])):
            return 4
        is_new = any(map(_policy_rule_needs_command_version_3, body[1]))
    elif kind == Transaction.kind:
        is_new = type(body[0]) is list and any(map(_operation_needs_command_version_3, body[0]))
    else:
        is_new = True
    return 3 if is_new else 2


def _policy_rule_needs_command_version_3(rule: object) -> bool:
    return type(rule) is dict and rule.get("resource") in RESOURCES_ADDED_IN_V3


def _policy_rule_needs_command_version_4(rule: object) -> bool:
    return type(rule) is dict and type(rule.get("actions")) is list and "run" in rule["actions"]


def _operation_needs_command_version_3(operation: object) -> bool:
    match operation:
        case [0, [table, *_]]:  # EXPECT
            return table not in V2_EXPECTATION_TABLES
        case [int(kind), _]:
            return kind not in V2_KINDS
    return False


# For each kind, the schema that introduced it or its current body, if newer than OLDEST_SCHEMA.
_SCHEMA_BY_KIND: Final[dict[int, int]] = {
    kind: 4 for kind in KINDS if kind == PutToken.kind or kind > Transaction.kind
} | {
    **{cls.kind: 5 for cls in (PutBackupRecord, DeleteBackupRecord, StageRows, AbortRestore)},
    CommitRestore.kind: 9,
    **dict.fromkeys(set(KINDS).difference(V2_KINDS), _VERSION_3_SCHEMA),
    StageEmptyRows.kind: 9,
    PutNodeStatus.kind: 9,
    PutSharedConfig.kind: 9,
}


_EXTENSION_KINDS: Final = {
    CallExtension.kind,
    CommitRestore.kind,
}  # These commands refer to extensions.
_KNOWN_TO_ALL: Final = frozenset(KINDS).difference(
    _SCHEMA_BY_KIND, _LEGACY_BODIES, _EXTENSION_KINDS
)


def is_known_to_all_releases(data: bytes) -> bool:
    """Check whether every supported release can apply an encoded command.

    This is true for nearly every write, which then needs no further compatibility check.
    """
    return data[1] in _KNOWN_TO_ALL and data[2] <= 2


def required_schema(data: bytes) -> int:
    """Return the lowest schema version that a node needs to apply an encoded command.

    The schema version increases with each release that adds commands.
    """
    newest = _SCHEMA_BY_KIND.get(data[1], OLDEST_SCHEMA)
    if data[2] > 3:
        return max(newest, _VERSION_4_SCHEMA)
    if data[2] > 2 and newest < _VERSION_3_SCHEMA:
        return _VERSION_3_SCHEMA
    legacy_schemas = _LEGACY_BODIES.get(data[1])
    return (
        newest if legacy_schemas is None else legacy_schemas.get(len(decode_parts(data)[6]), newest)
    )


def read_called_extension(data: bytes) -> tuple[str, int] | None:
    """Return the name and version of the extension that an encoded command calls, or None."""
    if KINDS.get(data[1]) is not CallExtension:
        return None
    name, version, _ = decode_parts(data)[6]
    return (name, version) if type(name) is str and type(version) is int else None


def read_restored_extension_versions(data: bytes) -> dict[str, int]:
    """Return the extension version of each table that an encoded restore commit installs.

    The result is empty for any other command.
    """
    if KINDS.get(data[1]) is not CommitRestore:
        return {}
    # An older body ends with `paused` or with `seen`, whose values are bytes.
    versions = decode_parts(data)[6][:7][-1]
    return versions if is_version_map(versions) else {}


def is_version_map(value: object) -> TypeGuard[dict[str, int]]:
    """Check whether a value is a map from table names to integer versions."""
    return type(value) is dict and all(
        type(kind) is str and type(version) is int for kind, version in value.items()
    )


def read_request_id(data: bytes) -> bytes:
    """Return the request id of an encoded envelope without decoding the rest.

    The id follows one byte each for the list header, kind and version, and two for its own length.
    """
    return data[5:21]


def decode_parts(data: bytes) -> list[Any]:
    """Decode an envelope into a type-checked list of its seven parts.

    The state machine uses this directly, because it does not need the dataclass.

    Raises:
        ValueError: The bytes are not an envelope.
        UnknownKind: This release does not know the kind or version.
    """
    parts = unpack(data)
    if type(parts) is not list or len(parts) != 7:
        raise ValueError("not an envelope of seven parts")
    kind, version, request_id, request_ms, actor, source, body = parts
    if (
        type(kind) is not int
        or type(version) is not int
        or type(request_id) is not bytes
        or len(request_id) != REQUEST_ID_BYTES
        or type(request_ms) is not int
        or type(actor) is not str
        or type(source) is not str
    ):
        raise ValueError("an envelope with parts of a wrong type")
    count = FIELD_COUNTS.get(kind)
    if count is None or not 1 <= version <= VERSION:
        if kind == EXPECT:  # Release 0.5.0 let a lone expectation into the log.
            raise ValueError("an expectation is only valid as a part of a transaction")
        raise UnknownKind(f"command kind {kind} version {version} is not known to this release")
    if type(body) is not list or (
        len(body) != count and len(body) not in _LEGACY_BODIES.get(kind, ())
    ):
        raise ValueError(f"command kind {kind} needs a list of {count} fields")
    return parts


def decode(data: bytes) -> Envelope:
    """Decode an envelope, or raise ValueError or UnknownKind. Field types are not checked."""
    kind, _, request_id, request_ms, actor, source, body = decode_parts(data)
    return Envelope(request_id, request_ms, actor, source, from_operation([kind, body]))
