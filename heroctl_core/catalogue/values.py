"""Values from outside as canonical ones, or a refusal that names the place."""

from __future__ import annotations

from collections.abc import Mapping
from types import NoneType, UnionType
from typing import Any, Final

from .. import limits
from ..base.codec import NotCanonical, advice, canonical, pack, unpack
from ..base.formatting import type_of
from ..base.quoting import as_text, quote
from ..base.text import typed_fault
from ..errors import CommandRejected, UsageError
from ..state.names import name_fault

# What JSON and YAML have beside text.
_IN_DOCUMENTS: Final[tuple[type, ...]] = (bool, int, float, list, dict, NoneType)
_last_encoded: Final = [pack(None)]


def invalid(message: str) -> CommandRejected:
    """The error for input that has to be changed."""
    return CommandRejected("invalid", message)


def check_type(name: str, value: object, kind: type | UnionType) -> None:
    """Raises UsageError, which names the argument, for a value of another type."""
    if not isinstance(value, kind):
        raise UsageError(f"{name} is {quote(value)}, not of type {getattr(kind, '__name__', kind)}")


def check_typed(place: str, text: object) -> None:
    """Raises CommandRejected invalid for a name, label, host or pattern that is not what it looks
    like: two rows would seem to have one name, and a rule would deny nothing. What is no text is
    somebody else's to refuse."""
    fault = typed_fault(text) if isinstance(text, str) else None
    if fault is not None:
        raise invalid(f"{place} {as_text(text)[:40]!r} {fault}")


def check_new_name(noun: str, name: object) -> None:
    """Raises CommandRejected invalid for a name that no row may get."""
    if isinstance(name, str) and name.isascii() and name_fault(name) is None:
        return  # nearly every one
    check_typed(f"{noun} name", name)
    check_name(noun, name)


def check_name(noun: str, name: object) -> str:
    """The name, which a row may have; raises CommandRejected invalid with the reason."""
    fault = name_fault(name)
    if noun == "secret" and not isinstance(name, str):  # Name and value may have been swapped.
        raise invalid(f"secret name {fault}")
    if fault is not None or not isinstance(name, str):
        check_typed(f"{noun} name", name)  # which names the character
        raise invalid(f"{noun} name {as_text(name)[:40]!r} {fault}")
    return name


def json_map_bytes(place: str, value: object) -> bytes:
    """Canonical bytes of a map that JSON can hold, within the limit of a row."""
    if type(value) is not dict and not isinstance(value, Mapping):  # the second is slow
        raise invalid(f"{place} is {type_of(value)}, not a map")
    return json_bytes(place, value)


def json_bytes(place: str, value: object) -> bytes:
    """Canonical bytes of a value that JSON can hold, within the limit of a row."""
    try:
        data = pack(canonical(value, place=place, binary=False))
    except NotCanonical as error:
        raise invalid(str(error)) from error
    if len(data) > limits.ROW_BYTES:
        raise CommandRejected(
            "too_large", f"{place} has {len(data)} bytes, the limit is {limits.ROW_BYTES}"
        )
    _last_encoded[0] = data
    return data


def was_just_encoded(data: bytes) -> bool:
    """Return whether `data` is the very object that `json_bytes` returned last, in any thread.

    A command is usually submitted right after it is built, and its document then needs no second
    check.
    """
    return data is _last_encoded[0]


def decode_stored(fields: dict[str, Any], name: str, *, is_map: bool) -> None:
    """Decode `fields[name]` in place, or leave it empty and set `fields["problem"]`.

    The state stores these bytes without looking at them, so a submitted command can hold any.
    """
    try:
        value = unpack(fields[name])
    except ValueError:
        value, fields["problem"] = None, f"its {name} cannot be decoded and is left out"
    if is_map and type(value) is not dict:
        fields.setdefault("problem", f"its {name} is {type_of(value)}, not a map, and is left out")
        value = {}
    fields[name] = value


def text_map(place: str, value: Mapping[str, str] | None) -> dict[str, str]:
    """A map of text to text; raises CommandRejected invalid with the place."""
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise invalid(f"{place} is {type_of(value)}, not a map of text to text")
    for key, text in value.items():
        if type(key) is not str:
            raise invalid(f"{place} has the key {quote(key)}, which is no text: {advice(key)}")
        if not key:
            raise invalid(f"{place} has an empty key")
        if type(text) is not str:
            way = "quote this" if type(text) in _IN_DOCUMENTS else advice(text)
            raise invalid(f"{place}.{key} is {type_of(text)}, not text: {way}")
    return dict(value)


def labels_of(noun: str, given: Mapping[str, str] | None) -> dict[str, str]:
    """The labels of a row that is written; raises CommandRejected invalid with the place."""
    if given is None:
        return {}
    labels = text_map(f"labels of {noun}", given)
    for key, text in labels.items():
        check_typed(f"labels of {noun}: key", key)
        check_typed(f"labels of {noun}: {key}", text)
    return labels


def check_expect(expect: object) -> None:
    """Raises CommandRejected invalid for an `expect` that can be no revision."""
    if expect is not None and (type(expect) is not int or not 0 <= expect < 1 << 63):
        raise invalid(f"expect is {quote(expect)}, not a revision")
