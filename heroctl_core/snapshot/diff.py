"""Compare the user-written content of two states by merging their sorted row streams.

Timestamps, version history and the observed status of jobs and nodes are ignored. So is the
ciphertext of a secret, which differs with every write: the value is decrypted in memory for the
comparison and never included in the result. This module performs no I/O.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from ..base.codec import shard_for_key, unpack
from ..base.json_text import ValuePair, diff_fields, replace_non_json_values
from ..base.kinds import DOCUMENT_KINDS, KINDS
from ..base.row_display import diff_rows
from ..crypto.sealed import Keyring
from ..errors import Damaged
from ..state.extensions import SHARED_CONFIG, is_application_table
from ..state.rows import describe_row
from ..state.saved_copy import HEAD, decode_head
from .manifest import DIGESTS
from .sections import Record

Action = Literal["added", "removed", "changed"]

_IGNORED_KINDS: Final = ("keyring", SHARED_CONFIG, DIGESTS)
# There are thousands of blocks, with keys that mean nothing to users.
_COUNT_ONLY_KIND: Final = "metrics"
_METADATA_FIELDS: Final = (
    *("created_ms", "created_revision", "modified_ms", "version", "history"),
    *("status", "status_ms", "status_revision", "state", "state_ms", "ttl_s"),
)
_ENCODED_FIELDS: Final = {k.table: k.encoded_field for k in KINDS.values() if k.encoded_field}
_SECRET_FIELDS: Final = ("value", "secret_hash")
# Maps each kind, as the command line names it, to its table and key prefix.
KIND_TABLES: Final = {
    name: (kind.table, kind.prefix)
    for name, kind in sorted(DOCUMENT_KINDS.items())
    if name not in ("metrics", "token")  # A document cannot recreate their rows.
}


class UndecodableValue(ValueError):
    """A valid row holds a value that cannot be decoded."""


@dataclass(frozen=True, slots=True)
class DiffSide:
    """One of the two states being compared.

    `rows` returns the rows of a kind without duplicates, ordered by shard and key. `keyring`
    decrypts the state's secrets.
    """

    kinds: Sequence[str]
    rows: Callable[[str], Iterable[Record]]
    keyring: Keyring | None


@dataclass(frozen=True, slots=True)
class ObjectChange:
    """An object that differs between two states.

    For a changed object, `fields` maps the path of each differing field to its old and new value.
    """

    action: Action
    kind: str  # job, secret, setting, policy, role, token, ingress, node, metrics or ext-NAME
    name: str
    fields: Mapping[str, ValuePair] = field(default_factory=dict)
    problem: str | None = None  # The reason why the fields could not be compared.

    def to_json(self) -> dict[str, Any]:
        """Serialize the change for command-line output."""
        changed = {path: list(pair) for path, pair in self.fields.items()}
        serialized = {
            "action": self.action,
            "kind": self.kind,
            "name": self.name,
            "fields": changed,
        }
        return serialized if self.problem is None else {**serialized, "problem": self.problem}


def diff(before: DiffSide, after: DiffSide) -> Iterator[ObjectChange]:
    """Yield every object that differs, by kind. An object that only `after` has is "added"."""
    for kind in dict.fromkeys([*before.kinds, *after.kinds]):
        if kind not in _IGNORED_KINDS:
            for key, old, new in _pair_rows_by_key(
                _iter_rows(before, kind), _iter_rows(after, kind)
            ):
                if old != new:
                    yield from _compare_rows(kind, key, (before, old), (after, new))


def _iter_rows(side: DiffSide, kind: str) -> Iterator[Record]:
    return iter(side.rows(kind) if kind in side.kinds else ())


def _pair_rows_by_key(
    old_records: Iterator[Record], new_records: Iterator[Record]
) -> Iterator[tuple[str, bytes | None, bytes | None]]:
    """Merge two sorted record streams, yielding each key with its old and new row."""
    old = next(old_records, None)
    new = next(new_records, None)
    while old is not None or new is not None:
        if old is not None and new is not None and old[0] == new[0]:
            yield old[0], old[1], new[1]
            old = next(old_records, None)
            new = next(new_records, None)
        elif new is None or (
            old is not None and _get_record_sort_key(old) < _get_record_sort_key(new)
        ):
            assert old is not None
            yield old[0], old[1], None
            old = next(old_records, None)
        else:
            yield new[0], None, new[1]
            new = next(new_records, None)


def _get_record_sort_key(record: Record) -> tuple[int, str]:
    return shard_for_key(record[0]), record[0]


def _compare_rows(
    kind: str, key: str, old: tuple[DiffSide, bytes | None], new: tuple[DiffSide, bytes | None]
) -> Iterator[ObjectChange]:
    """Yield the change between two rows, or nothing if their user-written fields are equal."""
    noun, _, name = describe_row(kind, key).partition(" ")
    (_, old_row) = old
    (_, new_row) = new
    if old_row is None or new_row is None:
        yield ObjectChange("added" if old_row is None else "removed", noun, name)
    elif kind == _COUNT_ONLY_KIND:
        yield ObjectChange("changed", noun, name)
    elif is_application_table(kind):
        # The head of the data of snapshot hooks lists digests, which mean nothing to users.
        is_head = key == HEAD and decode_head(new_row) is not None
        yield ObjectChange("changed", noun, name, {} if is_head else diff_rows(old_row, new_row))
    else:
        try:
            before = replace_non_json_values(decode_user_fields(old[0].keyring, kind, key, old_row))
            after = replace_non_json_values(decode_user_fields(new[0].keyring, kind, key, new_row))
        except UndecodableValue as error:
            yield ObjectChange("changed", noun, name, problem=str(error))
            return
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            message = f"{describe_row(kind, key)}: its row cannot be read: {error!r:.200}"
            raise Damaged(message) from error
        hidden = () if _ENCODED_FIELDS.get(kind) == "value" else _SECRET_FIELDS
        if fields := diff_fields(before, after, hidden=hidden):
            yield ObjectChange("changed", noun, name, fields)


def decode_user_fields(keyring: Keyring | None, kind: str, key: str, row: bytes) -> dict[str, Any]:
    """Decode the user-written fields of a row. `keyring` decrypts the value of a secret."""
    fields: dict[str, Any] = unpack(row)
    del fields["revision"]  # Raises KeyError unless a state machine wrote the row.
    for metadata_field in _METADATA_FIELDS:
        fields.pop(metadata_field, None)
    if (name := _ENCODED_FIELDS.get(kind)) is not None:
        try:
            fields[name] = unpack(fields[name])
        except ValueError as error:
            raise UndecodableValue(
                f"{describe_row(kind, key)}: its {name} cannot be decoded"
            ) from error
    elif kind == "secrets":
        if keyring is None:
            raise Damaged(f"secret {key}: there is no keyring to decrypt it")
        fields["value"] = keyring.open(key, fields.pop("sealed")).hex()
    elif "secret_hash" in fields:
        fields["secret_hash"] = fields["secret_hash"].hex()
    return fields


def build_document(side: DiffSide, kind: str, name: str, row: bytes) -> dict[str, Any]:
    """Return a document that recreates a row of `side`. `kind` is a key of KIND_TABLES."""
    table, prefix = KIND_TABLES[kind]
    try:
        fields = decode_user_fields(side.keyring, table, prefix + name, row)
    except UndecodableValue as error:
        raise Damaged(str(error)) from error
    if kind == "secret":
        fields["value_base64"] = base64.b64encode(bytes.fromhex(fields.pop("value"))).decode()
    return {"kind": kind, "name": name, **fields}
