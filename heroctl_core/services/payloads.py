"""Check the encoded documents inside a command before it is proposed.

The state machine stores a job spec, a setting or a record as opaque bytes. Reads, restore tests and
restores decode them later, so they must be readable before they enter the log. Cipher text and the
payloads of extensions stay opaque.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from ..base.codec import is_canonical_json, pack, pack_canonical, unpack
from ..errors import CommandRejected
from ..state import commands as c
from ..state.cluster_commands import PutBackupRecord, StageRows
from ..state.command_kinds import to_operation
from ..state.extensions import BUILTIN_SECTIONS
from ..state.invariants import has_required_fields
from ..state.rows import KINDS
from ..tasks.records import TaskRecord
from .backup_records.declarations import (
    ACKNOWLEDGEMENTS,
    ARCHIVES,
    CHANGES,
    RESTORE_TESTS,
    RETENTION,
    RUNS,
)

ONLY_APPLY_WRITES: Final = "only the `apply` function of an extension can change its rows"
# By the first segment of a record's name.
_BACKUP_PARSERS: Final[dict[str, Callable[[Mapping[str, Any]], object]]] = {
    family.prefix.removesuffix("/"): family.parse
    for family in (ACKNOWLEDGEMENTS, ARCHIVES, CHANGES, RETENTION, RUNS, RESTORE_TESTS)
}
_MAP_HEADERS: Final = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})  # First bytes in msgpack.
_PARSE_ERRORS: Final = (AttributeError, KeyError, TypeError, ValueError)


def validate_payloads(kind: int, body: list[Any], checked_document: bytes | None) -> None:
    """Raise CommandRejected if a command carries a document that could not be read back.

    The body must have passed `validate_command`. `checked_document` is known to be canonical JSON,
    so it is not decoded again.
    """
    if kind in _RECORD_CHECKS:
        _RECORD_CHECKS[kind](body)
    elif kind in _JSON_DOCUMENTS:
        _check_document_is_canonical_json(kind, body, checked_document)
    elif kind == c.Transaction.kind:
        for operation_kind, operation_body in body[0]:
            if operation_kind == c.CommitEffects.kind:
                raise CommandRejected("invalid", ONLY_APPLY_WRITES)
            validate_payloads(operation_kind, operation_body, checked_document)


def build_transaction(parts: Iterable[object]) -> c.Transaction:
    """Combine commands and expectations, or raise TypeError if a part is neither.

    The transaction takes over the last checked document of its parts. Any others are checked again.
    """
    operations = []
    checked_document = None
    for part in parts:
        operations.append(to_operation(part))
        checked_document = c.get_checked_document(part) or checked_document
    return c.Transaction(operations)._mark_checked(checked_document)


def _check_document_is_canonical_json(
    kind: int, body: list[Any], checked_document: bytes | None
) -> None:
    noun, must_be_map = _JSON_DOCUMENTS[kind]
    data: bytes = body[1]
    # In a transaction, the value of a setting, which may be a list, could be reused as a job spec.
    if data is checked_document and (data[0] in _MAP_HEADERS or not must_be_map):
        return
    try:
        value = unpack(data)
    except ValueError:
        raise _build_encoding_error(noun, body[0]) from None
    is_json = is_canonical_json(value) and (type(value) is dict or not must_be_map)
    if not is_json or pack(value) != data:
        raise _build_encoding_error(noun, body[0])


def _check_record_is_decodable(
    noun: str, body: list[Any], parse: Callable[[dict[str, Any]], object]
) -> None:
    try:
        value = unpack(body[1])
        if type(value) is dict and pack_canonical(value) == body[1]:
            parse(value)
            return
    except _PARSE_ERRORS as error:
        raise _build_encoding_error(noun, body[0]) from error
    raise _build_encoding_error(noun, body[0])


def _check_task_record_is_decodable(body: list[Any]) -> None:
    _check_record_is_decodable("record of task", body, lambda _: TaskRecord.from_bytes(body[1]))


def _check_backup_record_is_decodable(body: list[Any]) -> None:
    _check_record_is_decodable(
        "backup record", body, _BACKUP_PARSERS.get(body[0].partition("/")[0], dict)
    )


def _check_restore_rows_have_required_fields(body: list[Any]) -> None:
    _, table, rows = body
    if table in KINDS or table in BUILTIN_SECTIONS:
        for key, row in rows:
            if not has_required_fields(table, key, row):
                raise _build_encoding_error(f"row of {table}", key)


def _build_encoding_error(noun: str, name: str) -> CommandRejected:
    return CommandRejected("invalid", f"{noun} {name} is not encoded as HeroCtl stores it")


# By command kind: the name of its document in an error, and whether it must be a map.
_JSON_DOCUMENTS: Final[dict[int, tuple[str, bool]]] = {
    # This default applies to the puts that have no entry below, here or in `_RECORD_CHECKS`.
    **{
        command.kind: (f"{kind.encoded_field} of {kind.name}", False)
        for command, kind in c.ROW_COMMANDS.items()
        if kind.encoded_field in command.__match_args__
    },
    c.PutJob.kind: ("spec of job", True),
    c.PutJobStatus.kind: ("status of job", True),
    c.PutNodeStatus.kind: ("status of node", True),
}
_RECORD_CHECKS: Final[dict[int, Callable[[list[Any]], None]]] = {
    c.NoteTask.kind: _check_task_record_is_decodable,
    c.PutTask.kind: _check_task_record_is_decodable,
    PutBackupRecord.kind: _check_backup_record_is_decodable,
    StageRows.kind: _check_restore_rows_have_required_fields,
}
