"""Check the fields of a command before it is proposed: types, nesting, ranges and text.

Each command kind declares the exact type of every value in its body. That bounds the nesting depth,
and it guarantees that the body decodes to what was encoded. Checks that depend on the state, or
that only enforce a convention, belong to the rules. The rules must also refuse everything that is
refused here, because an old log may hold commands that were proposed unchecked.

Error messages name the field and the type of the value, never the value, which may be a secret.

The leader checks each command again. A command that fails leaves no log entry or audit record.
"""

from __future__ import annotations

import math
import re
from typing import Any, Final

from .. import limits
from ..base.codec import pack
from ..base.formatting import describe_type
from ..errors import CommandRejected
from . import commands as c
from .command_kinds import KINDS
from .compatibility import EXPECTATION_TABLES
from .extensions import is_extension_name
from .names import find_name_error

INT_MAX: Final = 2**63 - 1  # The largest integer that a row may hold.
_ENCODED_INT_MIN: Final = -(2**63)
_ENCODED_INT_MAX: Final = 2**64 - 1
_TIME_MS_MAX: Final = 253_402_300_799_999  # The end of the year 9999.
_BYTES_TYPES: Final = (bytes, bytearray, memoryview)  # All of them decode to bytes.
_ENCODED_TYPES: Final = (*_BYTES_TYPES, str, int, float, bool, list, dict, type(None))
_KEY_CHARACTERS: Final = 40


class _Mismatch(Exception):
    """A value does not match its field. Each enclosing field prepends its key to `path`."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.problem = problem
        self.path: list[str] = []


class _Field:
    """The values that one position of a command body accepts."""

    def __init__(self, description: str) -> None:
        self.description = description

    def check(self, value: Any) -> None:
        """Raise _Mismatch unless the value is acceptable."""
        raise NotImplementedError

    def build_wrong_type_error(self, value: object) -> _Mismatch:
        problem = f"must be {self.description}, not {describe_type(value)}"
        is_encodable = type(value) in _ENCODED_TYPES
        return _Mismatch(problem if is_encodable else f"cannot be encoded: it {problem}")


class _Scalar(_Field):
    def __init__(self, description: str, types: tuple[type, ...]) -> None:
        super().__init__(description)
        self._types = types

    def check(self, value: Any) -> None:
        if type(value) not in self._types:
            raise self.build_wrong_type_error(value)


class _TextField(_Field):
    def check(self, value: Any) -> None:
        if type(value) is not str:
            raise self.build_wrong_type_error(value)
        if not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError:
                raise _Mismatch("cannot be encoded: it has a lone surrogate") from None


class _ExtensionName(_TextField):
    def check(self, value: Any) -> None:
        super().check(value)
        if not is_extension_name(value):
            raise _Mismatch("is not the name of an extension")


class _Integer(_Field):
    def __init__(self, description: str, maximum: int = _ENCODED_INT_MAX) -> None:
        super().__init__(description)
        self._maximum = maximum

    def check(self, value: Any) -> None:
        if type(value) is not int:
            raise self.build_wrong_type_error(value)
        if not _ENCODED_INT_MIN <= value <= _ENCODED_INT_MAX:
            raise _Mismatch("cannot be encoded: it is beyond 64 bits")
        if value > self._maximum:
            raise _Mismatch(f"is {value}, the limit is {self._maximum}")


class _Count(_Integer):
    def check(self, value: Any) -> None:
        super().check(value)
        if value < 0:
            raise _Mismatch("must not be negative")


class _Number(_Integer):
    def check(self, value: Any) -> None:
        if type(value) is not float:
            super().check(value)
        elif not math.isfinite(value):
            raise _Mismatch(f"is {value}, which JSON cannot hold")


class _Optional(_Field):
    def __init__(self, field: _Field) -> None:
        super().__init__(field.description)
        self._field = field

    def check(self, value: Any) -> None:
        if value is not None:
            self._field.check(value)


class _List(_Field):
    def __init__(self, item: _Field) -> None:
        super().__init__("a list")
        self._item = item

    def check(self, value: Any) -> None:
        if type(value) is not list:
            raise self.build_wrong_type_error(value)
        position = 0
        try:
            for item in value:
                self._item.check(item)
                position += 1
        except _Mismatch as mismatch:
            mismatch.path.insert(0, str(position))
            raise


class _Map(_Field):
    """A map from any text to values of one type."""

    def __init__(self, item: _Field) -> None:
        super().__init__("a map")
        self._item = item

    def check(self, value: Any) -> None:
        if type(value) is not dict:
            raise self.build_wrong_type_error(value)
        for key, item in value.items():
            try:
                _TEXT.check(key)
            except _Mismatch as mismatch:
                raise _Mismatch(f"has a key that {mismatch.problem}") from None
            try:
                self._item.check(item)
            except _Mismatch as mismatch:
                mismatch.path.insert(0, key[:_KEY_CHARACTERS])
                raise


class _Tuple(_Field):
    """A list with one value for each named field, in order."""

    def __init__(self, fields: dict[str, _Field]) -> None:
        super().__init__(f"a list of {', '.join(fields)}")
        self.names = list(fields)
        self._fields = list(fields.values())

    def check(self, value: Any) -> None:
        if type(value) is not list:
            raise self.build_wrong_type_error(value)
        if len(value) != len(self._fields):
            raise _Mismatch(f"must be {self.description}")
        self.check_values(value)

    def check_values(self, values: list[Any]) -> None:
        """Check each value against the type of the field at the same position.

        There may be fewer values than fields, because a short body omits the last ones.
        """
        position = 0
        try:
            for value in values:
                self._fields[position].check(value)
                position += 1
        except _Mismatch as mismatch:
            mismatch.path.insert(0, self.names[position])
            raise


class _Struct(_Tuple):
    """A map with exactly the named fields."""

    def __init__(self, fields: dict[str, _Field]) -> None:
        super().__init__(fields)
        self.description = "a map"

    def check(self, value: Any) -> None:
        if type(value) is not dict:
            raise self.build_wrong_type_error(value)
        if {key if type(key) is str else None for key in value} != set(self.names):
            raise _Mismatch(f"must have the fields {', '.join(self.names)}")
        self.check_values([value[name] for name in self.names])


_TEXT: Final = _TextField("text")
_BYTES: Final = _Scalar("bytes", _BYTES_TYPES)
_FLAG: Final = _Scalar("true or false", (bool,))
_INTEGER: Final = _Integer("a whole number")
_STORED_INTEGER: Final = _Integer("a whole number", INT_MAX)
_COUNT: Final = _Count("a whole number", INT_MAX)
_MILLISECONDS: Final = "milliseconds since 1970"
_REVISION: Final = _Optional(_INTEGER)
_NAMES: Final = _List(_TEXT)
_LABELS: Final = _Map(_TEXT)
_ROUTE: Final = _Struct(
    {"host": _TEXT, "job": _TEXT, "path": _TEXT, "port": _INTEGER, "tls": _FLAG}
)
_RULE: Final = _Struct({"actions": _NAMES, "effect": _TEXT, "name": _TEXT, "resource": _TEXT})
_SAMPLE: Final = _Tuple({"time_ms": _Integer(_MILLISECONDS), "value": _Number("a number")})
_SERIES: Final = _Tuple({"series": _TEXT, "labels": _LABELS, "values": _List(_SAMPLE)})
_EXPECTATION: Final = _Tuple({"table": _TEXT, "name": _TEXT, "revision": _INTEGER})
_WAITER: Final = _Tuple(
    {
        "waiter": _BYTES,
        "lock": _TEXT,
        "holder": _TEXT,
        "waited_ms": _COUNT,
    }
)
_RENEWAL: Final = _Tuple({"leases": _List(_BYTES), "waiting": _List(_WAITER)})

# A field name has the same type in every command, except where _OVERRIDES says otherwise.
_FIELDS: Final[dict[str, _Field]] = {
    **dict.fromkeys(("accessor", "address", "holder", "key", "name", "node", "note"), _TEXT),
    **dict.fromkeys(("series", "state", "table"), _TEXT),
    **dict.fromkeys(("data_key", "lease", "payload", "record", "sealed", "secret_hash"), _BYTES),
    **dict.fromkeys(("row", "spec", "status", "value", "wrapped"), _BYTES),
    **dict.fromkeys(("at_once", "is_recorded", "paused", "revoke"), _FLAG),
    **dict.fromkeys(("expect", "fence", "version"), _REVISION),
    **dict.fromkeys(("allowed", "denied", "keys", "policies", "roles"), _NAMES),
    **dict.fromkeys(("labels", "metadata"), _LABELS),
    **dict.fromkeys(("before_ms", "lost_ms"), _Integer(_MILLISECONDS)),
    **dict.fromkeys(("after", "digest", "fingerprint", "result"), _Optional(_BYTES)),
    "changes": _List(_Tuple({"key": _TEXT, "row": _Optional(_BYTES)})),
    "origin": _BYTES,
    "reads": _List(_Tuple({"key": _TEXT, "digest": _Optional(_BYTES)})),
    "refusal": _Optional(_Tuple({"reason": _TEXT, "message": _TEXT})),
    **dict.fromkeys(("offset", "turn_ms"), _COUNT),
    "expires_ms": _Optional(_Integer(_MILLISECONDS, INT_MAX)),
    "fingerprints": _Map(_BYTES),
    "locks": _List(_Tuple({"name": _TEXT, "lease": _BYTES})),
    "resources": _Map(_Number("a number", INT_MAX)),
    "revision": _STORED_INTEGER,
    "rows": _List(_Tuple({"key": _TEXT, "row": _BYTES})),
    "rules": _List(_RULE),
    "samples": _List(_SERIES),
    "seen": _Optional(_Map(_BYTES)),
    "time_ms": _Integer(_MILLISECONDS, _TIME_MS_MAX),
    "ttl_ms": _STORED_INTEGER,
    "ttl_s": _Optional(_STORED_INTEGER),
    "versions": _Optional(_Map(_COUNT)),
    "was": _Optional(_TEXT),
    "operations": _Scalar("a list", (list,)),  # Each operation is checked separately.
}
_OVERRIDES: Final[dict[tuple[int, str], _Field]] = {
    (c.CallExtension.kind, "name"): _ExtensionName("text"),
    (c.CallExtension.kind, "version"): _STORED_INTEGER,
    (c.CommitEffects.kind, "name"): _ExtensionName("text"),
    (c.CommitEffects.kind, "version"): _COUNT,
    (c.RestoreRow.kind, "name"): _ExtensionName("text"),
    (c.RestoreRow.kind, "version"): _COUNT,
    (c.PutIngress.kind, "spec"): _ROUTE,
    (c.ClaimIngress.kind, "spec"): _ROUTE,
    (c.ResealSecret.kind, "sealed"): _List(_BYTES),
}
# A new command with an undeclared field fails here, when the module is imported.
_BODIES: Final[dict[int, _Tuple]] = {
    kind: _Tuple(
        {name: _OVERRIDES.get((kind, name)) or _FIELDS[name] for name in command.__match_args__}
    )
    for kind, command in KINDS.items()
}
_TRANSACTION: Final[int] = c.Transaction.kind


def validate_command(kind: int, body: list[Any], actor: object, source: object) -> None:
    """Raise CommandRejected unless a command of a known kind may enter the log.

    Args:
        kind: The number of the command.
        body: Its field values, in order.
        actor: The name of the caller, which the audit log stores.
        source: The address of the caller, which the audit log stores.
    """
    _check_actor_field_is_short_text("name", actor)
    _check_actor_field_is_short_text("source", source)
    try:
        _BODIES[kind].check_values(body)
    except _Mismatch as mismatch:
        raise _build_field_mismatch_error(mismatch, kind, body) from None
    if kind == _TRANSACTION:
        for number, operation in enumerate(body[0], 1):
            try:
                _check_operation_field_types(operation)
            except CommandRejected as error:
                raise _build_invalid_command_error(f"operation {number}: {error.message}") from None


def validate_renewal(leases: list[Any], waiters: list[Any]) -> None:
    """Raise CommandRejected if a lock renewal is malformed or too large to send.

    `leases` holds the ids of the leases to renew. Each item of `waiters` describes a client that
    waits for a lock: [waiter id, lock name, holder name, milliseconds waited].
    """
    try:
        _RENEWAL.check_values([leases, waiters])
    except _Mismatch as mismatch:
        raise _build_invalid_command_error(
            f"renewal: {'.'.join(mismatch.path)} {mismatch.problem}"
        ) from None
    size_bytes = len(pack([leases, waiters]))
    if size_bytes > limits.RENEWAL_BYTES:
        raise CommandRejected(
            "too_large",
            f"the renewal has {size_bytes} bytes, the limit is {limits.RENEWAL_BYTES}",
        )


def check_command_size(command: bytes) -> None:
    """Raise CommandRejected unless an encoded command fits into one log entry."""
    size_bytes = len(command) + limits.ENTRY_OVERHEAD_BYTES
    if size_bytes > limits.ENTRY_BYTES:
        raise CommandRejected(
            "too_large",
            f"the command needs a log entry of {size_bytes} bytes, "
            f"the limit is {limits.ENTRY_BYTES}",
        )


def _check_actor_field_is_short_text(field: str, value: Any) -> None:
    try:
        _TEXT.check(value)
    except _Mismatch as mismatch:
        raise _build_invalid_command_error(f"the actor's {field} {mismatch.problem}") from None
    if len(value) > limits.ACTOR_CHARACTERS:
        raise _build_invalid_command_error(
            f"the actor's {field} has {len(value)} characters, "
            f"the limit is {limits.ACTOR_CHARACTERS}"
        )


def _check_operation_field_types(operation: Any) -> None:
    if type(operation) is not list or len(operation) != 2 or type(operation[0]) is not int:
        raise _build_invalid_command_error("an operation must be a kind and a list")
    kind, body = operation
    fields = _EXPECTATION if kind == c.EXPECT else _BODIES.get(kind)
    if fields is None:
        raise _build_invalid_command_error(
            "a transaction operation must be of a known kind of command"
        )
    if kind == _TRANSACTION:
        raise _build_invalid_command_error(
            f"a command of kind {kind} cannot be part of a transaction"
        )
    try:
        fields.check(body)
    except _Mismatch as mismatch:
        raise _build_field_mismatch_error(mismatch, kind, body) from None
    if kind == c.EXPECT and body[0] not in EXPECTATION_TABLES:
        raise _build_invalid_command_error("an expectation must be a table, a name and a revision")


def _build_field_mismatch_error(mismatch: _Mismatch, kind: int, body: Any) -> CommandRejected:
    subject = "expectation"
    if kind != c.EXPECT:
        words = re.findall("[A-Z][a-z]+", KINDS[kind].__name__)
        subject = words[min(1, len(words) - 1)].lower()  # The noun follows the verb.
        names = _BODIES[kind].names
        if mismatch.path and "name" in names and find_name_error(body[names.index("name")]) is None:
            subject += f" {body[names.index('name')]}"
    return _build_invalid_command_error(
        f"{subject}: {'.'.join(mismatch.path) or 'the body'} {mismatch.problem}"
    )


def _build_invalid_command_error(message: str) -> CommandRejected:
    return CommandRejected("invalid", message)
