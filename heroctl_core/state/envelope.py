"""The envelope that carries a command through the log, and who may read it.

A command is proposed only when every voter knows its schema; a replayed log of an older release
keeps its effects.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, TypeGuard

from ..base.codec import pack, unpack
from .acl_commands import RESOURCES_OF_3, PutPolicy, PutToken
from .cluster_commands import (
    AbortRestore,
    CommitRestore,
    DeleteBackupRecord,
    PutBackupRecord,
    StageEmptyRows,
    StageRows,
)
from .command_kinds import FIELD_COUNTS, KINDS, operation, part_of
from .commands import EXPECT, CallExtension, Command, Transaction

# The newest version of commands. A rule whose effect changes asks `Rows.rules`: a replayed log must
# give the rows that the other nodes have, so an old command keeps its old effect. A command has the
# oldest version whose nodes apply it as we do: see `_version_of`.
VERSION: Final = 3
SCHEMA: Final = 9  # rises by one with every release that knows more commands than the one before
LOCKS_SCHEMA: Final = 8  # who knows it knows the messages about locks, too
OLDEST_SCHEMA: Final = 3  # nodes with an older one cannot be in a cluster with this release
REQUEST_ID_BYTES: Final = 16
_STAMP_BYTES: Final = 6  # a request id has 10 random bytes behind them
_STAMP_RANGE_MS: Final = 7 * 24 * 3600 * 1000


def new_request_id(time_ms: int, random: bytes) -> bytes:
    """A request id that carries when it was made (as UUIDv7 does), from 10 random bytes.

    So a retry has the stamp of the first try by itself, and can be refused when its outcome is
    not kept any more, instead of being applied twice.
    """
    return time_ms.to_bytes(_STAMP_BYTES) + random[: REQUEST_ID_BYTES - _STAMP_BYTES]


def request_stamp_ms(request_id: bytes, now_ms: int) -> int:
    """The stamp in a request id, or `now_ms` for an id of 16 random bytes that carries none."""
    stamp_ms = int.from_bytes(request_id[:_STAMP_BYTES])
    return stamp_ms if abs(stamp_ms - now_ms) <= _STAMP_RANGE_MS else now_ms


class UnknownKind(ValueError):
    """A command kind or version that this release does not know."""


_OF_VERSION_3: Final = 8  # the schema that brought it

# Kind → the bodies from before fields were added at the end: their length and their schema. Older
# logs have them, and nodes of an older release write them during an upgrade.
_FORMER: Final = {PutToken.kind: {6: OLDEST_SCHEMA}, CommitRestore.kind: {5: 5, 6: 6}}


@dataclass(frozen=True, slots=True)
class Envelope:
    """A command with who asks, from where, since when, and the id that makes a retry safe."""

    request_id: bytes  # 16 random bytes
    request_ms: int  # when the request was made, by the clock of the node that took it
    actor: str
    source: str
    command: Command


def encode(envelope: Envelope) -> bytes:
    """See encode_parts."""
    kind, body = operation(envelope.command)
    return encode_parts(
        envelope.request_id, envelope.request_ms, envelope.actor, envelope.source, kind, body
    )


def encode_parts(
    request_id: bytes, request_ms: int, actor: str, source: str, kind: int, body: list[Any]
) -> bytes:
    """The bytes that travel in the log: msgpack of [kind, version, id, ms, actor, source, body].

    Raises TypeError or OverflowError for values that msgpack cannot hold.
    """
    version = _version_of(kind, body) if kind in _LOOKED_INTO else 2
    return pack([kind, version, request_id, request_ms, actor, source, body])


KINDS_OF_2: Final = range(1, 37)
EXPECTED_OF_2: Final = frozenset({"ingress", "jobs", "nodes", "secrets"})  # in transactions
_LOOKED_INTO: Final = {PutPolicy.kind, Transaction.kind} | set(KINDS).difference(KINDS_OF_2)


def _version_of(number: int, body: list[Any]) -> int:
    """3 for what a node of version 2 does not know or would refuse, whatever is inside: so one byte
    tells `schema_of` about rules of policies and parts of transactions."""
    if number == PutPolicy.kind:
        is_new = any(map(_is_new_rule, body[1]))
    elif number == Transaction.kind:
        is_new = type(body[0]) is list and any(map(_is_new_part, body[0]))
    else:
        is_new = True
    return 3 if is_new else 2


def _is_new_rule(rule: object) -> bool:
    return type(rule) is dict and rule.get("resource") in RESOURCES_OF_3


def _is_new_part(part: object) -> bool:
    match part:
        case [0, [table, *_]]:  # EXPECT
            return table not in EXPECTED_OF_2
        case [int(kind), _]:
            return kind not in KINDS_OF_2
    return False


# Kind → the schema that brought it, or its present body, when that is newer than the oldest one.
_SINCE: Final[dict[int, int]] = {
    kind: 4 for kind in KINDS if kind == PutToken.kind or kind > Transaction.kind
} | {
    **{each.kind: 5 for each in (PutBackupRecord, DeleteBackupRecord, StageRows, AbortRestore)},
    CommitRestore.kind: 7,
    **dict.fromkeys(set(KINDS).difference(KINDS_OF_2), _OF_VERSION_3),
    StageEmptyRows.kind: 9,
}


_EXTENSIONS: Final = {CallExtension.kind, CommitRestore.kind}  # these name some
_KNOWN_TO_ALL: Final = frozenset(KINDS).difference(_SINCE, _FORMER, _EXTENSIONS)


def is_known_to_all(data: bytes) -> bool:
    """Whether every node that can be in a cluster with this release applies an envelope: nearly
    each write, so that nobody has to look closer."""
    return data[1] in _KNOWN_TO_ALL and data[2] <= 2


def schema_of(data: bytes) -> int:
    """The schema that a node must know to apply an envelope that `encode` made, here or in an older
    release."""
    newest = _SINCE.get(data[1], OLDEST_SCHEMA)
    if data[2] > 2 and newest < _OF_VERSION_3:
        return _OF_VERSION_3
    former = _FORMER.get(data[1])
    return newest if former is None else former.get(len(open_envelope(data)[6]), newest)


def extension_of(data: bytes) -> tuple[str, int] | None:
    """Name and version of the extension that an envelope is for; None for every other one."""
    if KINDS.get(data[1]) is not CallExtension:
        return None
    name, version, _ = open_envelope(data)[6]
    return (name, version) if type(name) is str and type(version) is int else None


def restored_versions(data: bytes) -> dict[str, int]:
    """By kind the versions of the extensions whose rows an envelope puts in place."""
    if KINDS.get(data[1]) is not CommitRestore:
        return {}
    versions = open_envelope(data)[6][-1]  # of an older body `seen`, whose values are bytes
    return versions if are_versions(versions) else {}


def are_versions(found: object) -> TypeGuard[dict[str, int]]:
    """Whether these are numbers by kind."""
    return type(found) is dict and all(
        type(kind) is str and type(version) is int for kind, version in found.items()
    )


def request_id_of(data: bytes) -> bytes:
    """The request id of an envelope that `encode` made, without decoding it: it stands behind one
    byte each for the list, the kind and the version, and two for its own length."""
    return data[5:21]


def open_envelope(data: bytes) -> list[Any]:
    """The seven parts of an envelope, types checked; for the machine, which needs no dataclass.

    ValueError for bytes that are no envelope, UnknownKind for a kind or version from elsewhere.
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
        raise UnknownKind(f"command kind {kind} version {version} is not known here")
    if type(body) is not list or (len(body) != count and len(body) not in _FORMER.get(kind, ())):
        raise ValueError(f"command kind {kind} needs a list of {count} fields")
    return parts


def decode(data: bytes) -> Envelope:
    """The envelope in `data`; ValueError or UnknownKind. The machine checks the field types."""
    kind, _, request_id, request_ms, actor, source, body = open_envelope(data)
    return Envelope(request_id, request_ms, actor, source, part_of([kind, body]))
