"""Convert annotated Python values to and from the plain values that msgpack and JSON can hold.

Pydantic models are recognized by their methods, so pydantic is not imported.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, is_dataclass
from enum import EnumType
from types import NoneType, UnionType
from typing import Any, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints


class Converter(NamedTuple):
    """The conversions for one annotation. Both raise an exception for a value of another type."""

    dump: Callable[[Any], Any]
    load: Callable[[Any], Any]


def build_converter(annotation: Any) -> Converter:
    """Build the converter for `annotation`, or raise TypeError if it is not supported."""
    kind, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if kind is Any:
        return Converter(lambda value: value, lambda value: value)
    if kind is Literal:
        return Converter(*[lambda value: arguments[arguments.index(value)]] * 2)
    if kind in (Union, UnionType):
        inner = _build_union_converter([item for item in arguments if item is not NoneType])
        return (
            inner
            if NoneType not in arguments
            else Converter(
                lambda value: None if value is None else inner.dump(value),
                lambda plain: None if plain is None else inner.load(plain),
            )
        )
    if kind in (bool, int, float, str, bytes):
        accepted = (int, float) if kind is float else kind
        return Converter(*[lambda value: kind(_require(value, accepted, kind))] * 2)
    if kind is list or (kind is tuple and arguments[1:] == (...,)):
        item = build_converter(arguments[0] if arguments else Any)
        return Converter(
            lambda value: list(map(item.dump, _require(value, list | tuple, kind))),
            lambda plain: kind(map(item.load, _require(plain, list, kind))),
        )
    if kind is dict and arguments[:1] in ((), (str,)):
        item = build_converter(arguments[1] if arguments else Any)
        return Converter(
            lambda value: {key: item.dump(each) for key, each in value.items()},
            lambda plain: {key: item.load(each) for key, each in plain.items()},
        )
    if isinstance(kind, EnumType):
        return Converter(lambda value: _require(value, kind, kind).value, kind)
    if hasattr(kind, "model_validate"):
        return Converter(
            lambda value: _require(value, kind, kind).model_dump(mode="json", by_alias=True),
            kind.model_validate,
        )
    if isinstance(kind, type) and is_dataclass(kind):
        hints = get_type_hints(kind)
        parts = {item.name: build_converter(hints[item.name]) for item in fields(kind) if item.init}
        return Converter(
            lambda value: {
                name: part.dump(getattr(_require(value, kind, kind), name))
                for name, part in parts.items()
            },
            lambda plain: kind(**{name: parts[name].load(each) for name, each in plain.items()}),
        )
    raise TypeError(f"{annotation!r} cannot be stored")


def _build_union_converter(members: list[Any]) -> Converter:
    """Build a converter that stores the class name with the value, unless there is one class."""
    if len(members) == 1:
        return build_converter(members[0])
    named = {member.__name__: build_converter(member) for member in members}
    if len(named) < len(members):
        raise TypeError(f"the members of a union need different names: {members!r}")

    def dump(value: Any) -> Any:
        if (name := type(value).__name__) not in named:
            raise TypeError(f"expected {' or '.join(named)}, not {name}")
        return [name, named[name].dump(value)]

    return Converter(dump, lambda plain: named[plain[0]].load(plain[1]))


def _require(value: Any, accepted: Any, kind: type) -> Any:
    if not isinstance(value, accepted):
        raise TypeError(f"expected {kind.__name__}, not {type(value).__name__}")
    return value
