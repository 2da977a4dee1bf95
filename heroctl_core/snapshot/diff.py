"""What differs between two states, by what people wrote: two streams of rows side by side. Pure.

Stamps, former versions and what was observed of jobs and nodes do not count, and neither does how a
secret is sealed, which differs each time: its value is opened in memory and never given out.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from ..base.codec import shard_of, unpack
from ..base.json_text import Pair, differences, replace_non_json
from ..crypto.sealed import Keyring
from ..errors import Damaged
from ..state.extensions import SETTINGS, TASKS, is_opaque
from ..state.rows import label
from .manifest import DIGESTS
from .sections import Record

Action = Literal["added", "removed", "changed"]

_LEFT_OUT: Final = ("keyring", DIGESTS)
_ONLY_COUNTED: Final = "metrics"  # thousands of blocks, whose keys say nothing to people
_NOT_WRITTEN: Final = (
    *("created_ms", "created_revision", "modified_ms", "version", "history"),
    *("status", "status_ms", "state", "state_ms", "ttl_s"),
)
_ENCODED_FIELDS: Final = {"jobs": "spec", SETTINGS: "value", TASKS: "record"}
_SECRET: Final = ("value", "secret_hash")
# Word of the command line → table, and what its keys begin with.
PLACES: Final = {
    "ingress": ("ingress", ""),
    "job": ("jobs", ""),
    "node": ("nodes", ""),
    "policy": ("acl", "policy/"),
    "role": ("acl", "role/"),
    "secret": ("secrets", ""),
    "setting": (SETTINGS, ""),
}


class UndecodableValue(ValueError):
    """A valid row holds a value that cannot be decoded."""


@dataclass(frozen=True, slots=True)
class Side:
    """One of the two states. `rows` gives those of a kind in the order of shard and key, each once;
    `keyring` opens its secrets."""

    kinds: Sequence[str]
    rows: Callable[[str], Iterable[Record]]
    keyring: Keyring | None


@dataclass(frozen=True, slots=True)
class Change:
    """One object that differs. `fields`: path → value before and after, of a changed one."""

    action: Action
    kind: str  # job, secret, setting, policy, role, token, ingress, node, metrics or ext-NAME
    name: str
    fields: Mapping[str, Pair] = field(default_factory=dict)
    problem: str | None = None  # why the fields could not be compared

    def to_json(self) -> dict[str, Any]:
        """As the command line shows it."""
        changed = {path: list(pair) for path, pair in self.fields.items()}
        shown = {"action": self.action, "kind": self.kind, "name": self.name, "fields": changed}
        return shown if self.problem is None else {**shown, "problem": self.problem}


def diff(before: Side, after: Side) -> Iterator[Change]:
    """Every object that differs, kind by kind; what only `after` has is added."""
    for kind in dict.fromkeys([*before.kinds, *after.kinds]):
        if kind not in _LEFT_OUT:
            for key, old, new in _pairs(_rows(before, kind), _rows(after, kind)):
                if old != new:
                    yield from _change(kind, key, (before, old), (after, new))


def _rows(side: Side, kind: str) -> Iterator[Record]:
    return iter(side.rows(kind) if kind in side.kinds else ())


def _pairs(
    before: Iterator[Record], after: Iterator[Record]
) -> Iterator[tuple[str, bytes | None, bytes | None]]:
    """Each key of either stream with its row in both."""
    old, new = next(before, None), next(after, None)
    while old is not None or new is not None:
        if old is not None and new is not None and old[0] == new[0]:
            yield old[0], old[1], new[1]
            old, new = next(before, None), next(after, None)
        elif new is None or (old is not None and _place(old) < _place(new)):
            assert old is not None
            yield old[0], old[1], None
            old = next(before, None)
        else:
            yield new[0], None, new[1]
            new = next(after, None)


def _place(record: Record) -> tuple[int, str]:
    return shard_of(record[0]), record[0]


def _change(
    kind: str, key: str, old: tuple[Side, bytes | None], new: tuple[Side, bytes | None]
) -> Iterator[Change]:
    """The change, unless both rows mean the same."""
    noun, _, name = label(kind, key).partition(" ")
    (_, old_row), (_, new_row) = old, new
    if old_row is None or new_row is None:
        yield Change("added" if old_row is None else "removed", noun, name)
    elif kind == _ONLY_COUNTED or is_opaque(kind):
        yield Change("changed", noun, name)
    else:
        try:
            before = replace_non_json(written(old[0].keyring, kind, key, old_row))
            after = replace_non_json(written(new[0].keyring, kind, key, new_row))
        except UndecodableValue as error:
            yield Change("changed", noun, name, problem=str(error))
            return
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            what = f"{label(kind, key)}: its row cannot be read: {error!r:.200}"
            raise Damaged(what) from error
        if fields := differences(before, after, hidden=() if kind == SETTINGS else _SECRET):
            yield Change("changed", noun, name, fields)


def written(keyring: Keyring | None, kind: str, key: str, row: bytes) -> dict[str, Any]:
    """What people wrote, as values of JSON; `keyring` opens a secret."""
    fields: dict[str, Any] = unpack(row)
    del fields["revision"]  # a row without it was not written by a state machine
    for stamp in _NOT_WRITTEN:
        fields.pop(stamp, None)
    if (name := _ENCODED_FIELDS.get(kind)) is not None:
        try:
            fields[name] = unpack(fields[name])
        except ValueError as error:
            raise UndecodableValue(f"{label(kind, key)}: its {name} cannot be decoded") from error
    elif kind == "secrets":
        if keyring is None:
            raise Damaged(f"secret {key}: there is no keyring that opens it")
        fields["value"] = keyring.open(key, fields.pop("sealed")).hex()
    elif "secret_hash" in fields:
        fields["secret_hash"] = fields["secret_hash"].hex()
    return fields


def build_document(side: Side, kind: str, name: str, row: bytes) -> dict[str, Any]:
    """Return the document that writes a row of `side` again. `kind` is one of PLACES."""
    table, prefix = PLACES[kind]
    try:
        fields = written(side.keyring, table, prefix + name, row)
    except UndecodableValue as error:
        raise Damaged(str(error)) from error
    if kind == "secret":
        fields["value_base64"] = base64.b64encode(bytes.fromhex(fields.pop("value"))).decode()
    return {"kind": kind, "name": name, **fields}
