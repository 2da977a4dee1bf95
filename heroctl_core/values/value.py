"""How a value of a row is made, and how JSON shows it. Standard library only."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import MISSING, fields
from functools import cache
from typing import Any, ClassVar, Protocol, TypeVar


class Value(Protocol):
    """A row as users get it: a frozen dataclass."""

    __dataclass_fields__: ClassVar[dict[str, Any]]

    @property
    def name(self) -> str: ...
    def to_json(self) -> dict[str, Any]: ...


T = TypeVar("T")
V = TypeVar("V", bound=Value)


def value_of(kind: type[V], row: Mapping[str, Any]) -> V:
    """The value of a row's fields; what the row has beside them is left out.

    Each read makes one: a frozen dataclass that is called takes three times as long.
    """
    value: V = object.__new__(kind)
    required, optional = _slots(kind)
    for name, fill in required:
        fill(value, row[name])
    for name, fill, default in optional:
        fill(value, row.get(name, default))
    return value


@cache
def _slots(kind: type[Any]) -> tuple[list[tuple[Any, ...]], list[tuple[Any, ...]]]:
    """Name and setter of each field without a default, and with the default of the others."""
    slots = [
        (field.name, getattr(kind, field.name).__set__, field.default) for field in fields(kind)
    ]
    return [s[:2] for s in slots if s[2] is MISSING], [s for s in slots if s[2] is not MISSING]


def shown(kind: str, value: Value) -> dict[str, Any]:
    """The fields of a value as JSON has them, with its kind."""
    document = {"kind": kind, **{name: getattr(value, name) for name in _names(type(value))}}
    if document.get("problem", "") is None:
        del document["problem"]
    return document


def record_of(kind: type[T], stored: Mapping[str, Any]) -> T:
    """Build a dataclass from stored fields, ignoring the fields that a newer release added.

    Raises:
        TypeError: A field is missing, or a text or number field has another type.
    """
    types = _field_types(kind)  # type: ignore[arg-type]
    known = {name: value for name, value in stored.items() if name in types}
    for name, value in known.items():
        if not isinstance(value, types[name]):
            raise TypeError(f"{name} has the type {type(value).__name__}")
    return kind(**known)


@cache
def _field_types(kind: type[Any]) -> dict[str, tuple[type, ...]]:
    scalars = {"int": int, "str": str, "None": type(None)}
    return {
        field.name: tuple(scalars.get(name, object) for name in str(field.type).split(" | "))
        for field in fields(kind)
    }


@cache
def _names(kind: type[Any]) -> tuple[str, ...]:
    return tuple(field.name for field in fields(kind))
