"""Build value objects from stored rows and serialize them. Uses only the standard library."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import MISSING, fields
from functools import cache
from typing import Any, ClassVar, Final, Protocol, TypeVar


class RowValue(Protocol):
    """The interface of a frozen dataclass that represents a row in the public API."""

    __dataclass_fields__: ClassVar[dict[str, Any]]

    @property
    def name(self) -> str:
        """The name of the row."""

    def to_json(self) -> dict[str, Any]:
        """Serialize the value for the API."""


T = TypeVar("T")
V = TypeVar("V", bound=RowValue)
D = TypeVar("D")  # The type of the `default` argument of `get`.


class _NoDefault:
    def __repr__(self) -> str:
        return "NO_DEFAULT"


NO_DEFAULT: Final[Any] = _NoDefault()  # Without a default, `get` raises NotFound.


def build_row_value(kind: type[V], row: Mapping[str, Any]) -> V:
    """Build a value object from a row's fields, ignoring fields that the class does not have.

    This runs on every read, so it sets the slots directly: calling the constructor of a frozen
    dataclass takes three times as long.
    """
    value: V = object.__new__(kind)
    required, optional = _get_field_setters(kind)
    for name, set_field in required:
        set_field(value, row[name])
    for name, set_field, default in optional:
        set_field(value, row.get(name, default))
    return value


@cache
def _get_field_setters(kind: type[Any]) -> tuple[list[tuple[Any, ...]], list[tuple[Any, ...]]]:
    """Return (name, setter) for required fields and (name, setter, default) for the others."""
    slots = [
        (field.name, getattr(kind, field.name).__set__, field.default) for field in fields(kind)
    ]
    return [s[:2] for s in slots if s[2] is MISSING], [s for s in slots if s[2] is not MISSING]


def serialize_value(kind: str, value: RowValue) -> dict[str, Any]:
    """Return the fields of a value as a JSON object that also includes its `kind`."""
    document = {
        "kind": kind,
        **{name: getattr(value, name) for name in _get_field_names(type(value))},
    }
    if document.get("problem", "") is None:
        del document["problem"]
    return document


def build_dataclass(kind: type[T], stored: Mapping[str, Any]) -> T:
    """Build a dataclass from stored fields, ignoring the fields that a newer release added.

    Raises:
        TypeError: A field is missing, or a text or number field has another type.
    """
    types = _get_field_types(kind)  # type: ignore[arg-type]
    known = {name: value for name, value in stored.items() if name in types}
    for name, value in known.items():
        if not isinstance(value, types[name]):
            raise TypeError(f"stored field {name} has the wrong type {type(value).__name__}")
    return kind(**known)


@cache
def _get_field_types(kind: type[Any]) -> dict[str, tuple[type, ...]]:
    scalars = {"int": int, "float": float, "str": str, "None": type(None)}
    return {
        field.name: tuple(scalars.get(name, object) for name in str(field.type).split(" | "))
        for field in fields(kind)
    }


@cache
def _get_field_names(kind: type[Any]) -> tuple[str, ...]:
    return tuple(field.name for field in fields(kind))
