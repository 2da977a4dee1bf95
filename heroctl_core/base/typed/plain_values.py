"""Convert annotated Python values to and from the plain values that msgpack and JSON can hold.

Pydantic models are recognized by their methods, so pydantic is not imported.

The stored forms must stay readable. A time keeps its offset and its ZoneInfo. A set is a list, in
the same order in every process. A union stores the name of its class. The keys of a dict are text,
and can be declared as int, an enum, UUID, date, datetime or Decimal. They keep their order.

A dataclass field with `init=False` is stored unless the constructor gives it the same value. If it
also has `compare=False`, it is not stored if it holds a set, a timedelta, a tuple of fixed length
or keys other than str.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from functools import partial
from types import NoneType, UnionType
from typing import (
    Any,
    Final,
    Literal,
    NamedTuple,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)
from uuid import UUID
from zoneinfo import ZoneInfo

from ..quoting import quote
from .default_factories import EMPTY_FACTORIES, DefaultFactory
from .model_loading import (
    UnknownName,
    build_unknown_field_error,
    check_aliases_are_read,
    dump_model,
    keep_fields_unset,
    load_model,
    load_refusing_unknown,
    load_skipping_unknown,
)
from .model_schema import inspect_model
from .set_order import sort_set
from .unknown_fields import has_named_fields, sort_dumped_sets

# What loading does with a field missing from its class. With "by_class", a dataclass refuses it,
# and a pydantic model follows its `extra` setting. Commands use "refuse", which also keeps unset
# fields unset. Stored values use "skip", which also refuses to invent the values of missing fields.
OnUnknown = Literal["skip", "refuse", "by_class"]


class Converter(NamedTuple):
    """The functions that convert values of one type to plain data and back.

    Both raise an exception for a value of another type.
    """

    dump: Callable[[Any], Any]
    load: Callable[[Any], Any]


def _dump_datetime(value: datetime) -> str:
    """Return the time in ISO 8601, followed by the name of its zone as in RFC 9557."""
    zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return value.isoformat() + (f"[{zone}]" if zone else "")


def _load_datetime(text: str) -> datetime:
    time, _, zone = text.removesuffix("]").partition("[")
    value = datetime.fromisoformat(time)
    return value.astimezone(ZoneInfo(zone)) if zone else value


_TEXT_TYPES: Final[dict[type, Converter]] = {
    datetime: Converter(_dump_datetime, _load_datetime),
    date: Converter(date.isoformat, date.fromisoformat),
    UUID: Converter(str, UUID),
    Decimal: Converter(str, Decimal),
}


def _dump_timedelta(value: object) -> list[int]:
    """Return the three parts of a duration. A float would round it, and an integer overflow."""
    duration = _require_exact_class(value, timedelta)
    return [duration.days, duration.seconds, duration.microseconds]


def _load_timedelta(plain: object) -> timedelta:
    parts = _require_items(plain, 3, timedelta)
    try:
        return timedelta(*parts)
    except OverflowError as error:
        raise ValueError(f"{quote(parts)} is too long for a timedelta") from error


def build_converter(
    annotation: Any,
    *,
    is_init_only: bool = False,
    on_unknown: OnUnknown = "by_class",
    is_basic: bool = False,
    is_legacy: bool = False,
) -> Converter:
    """Build the converter for `annotation`, or raise TypeError if it is not supported.

    With `is_init_only`, the fields of a dataclass that have `init=False` are dropped. With
    `is_basic`, sets, timedeltas, tuples of fixed length and keys other than str are not supported.
    With `is_legacy`, values are converted as for the calls in old logs (state/old_logs.py).
    """
    build = partial(
        build_converter,
        is_init_only=is_init_only,
        on_unknown=on_unknown,
        is_basic=is_basic,
        is_legacy=is_legacy,
    )
    kind = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if kind is Any:
        return Converter(lambda value: value, lambda value: value)
    if kind is Literal:
        return Converter(*[lambda value: arguments[arguments.index(value)]] * 2)
    if kind in (Union, UnionType):
        inner = _build_union_converter([item for item in arguments if item is not NoneType], build)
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
        return Converter(
            *[lambda value: kind(_unwrap_enum(_require_instance(value, accepted, kind)))] * 2
        )
    if kind is list or (kind is tuple and arguments[1:] == (...,)):
        item = build(arguments[0] if arguments else Any)
        return Converter(
            lambda value: list(map(item.dump, _require_instance(value, list | tuple, kind))),
            lambda plain: kind(map(item.load, _require_instance(plain, list, kind))),
        )
    if kind is dict and arguments[:1] in ((), (str,)):
        item = build(arguments[1] if arguments else Any)
        return Converter(
            lambda value: {key: item.dump(each) for key, each in value.items()},
            lambda plain: {key: item.load(each) for key, each in plain.items()},
        )
    if kind in _TEXT_TYPES:
        dump, load = _TEXT_TYPES[kind]
        return Converter(
            lambda value: dump(_require_exact_class(value, kind)),
            lambda plain: load(_require_instance(plain, str, kind)),
        )
    if isinstance(kind, EnumType):
        return Converter(lambda value: _require_instance(value, kind, kind).value, kind)
    if hasattr(kind, "model_validate"):
        return _build_model_converter(kind, on_unknown, is_basic=is_basic, is_legacy=is_legacy)
    if isinstance(kind, type) and is_dataclass(kind):
        return _build_dataclass_converter(kind, build, on_unknown, is_init_only=is_init_only)
    if not is_basic and (
        converter := _build_further_converter(kind, arguments, build, is_legacy=is_legacy)
    ):
        return converter
    raise TypeError(f"{annotation!r} cannot be stored")


def _build_further_converter(
    kind: Any, arguments: tuple[Any, ...], build: Callable[[Any], Converter], *, is_legacy: bool
) -> Converter | None:
    """Build the converter for a type that is not basic, or return None if it is not supported."""
    if kind is timedelta:
        return Converter(_dump_timedelta, _load_timedelta)
    if kind is tuple:
        parts = list(map(build, arguments))
        return _build_tuple_converter(parts) if parts else build(tuple[Any, ...])
    if kind in (set, frozenset):
        return _build_set_converter(kind, build(arguments[0] if arguments else Any))
    if kind is dict and (key_type := _find_plain_key_type(arguments[0])):
        key, item = map(build, arguments)
        return _build_keyed_converter(key_type, key, item, is_legacy=is_legacy)
    return None


def _build_tuple_converter(parts: list[Converter]) -> Converter:
    def dump(value: Any) -> list[Any]:
        items = _require_items(value, len(parts), tuple)
        return [part.dump(item) for part, item in zip(parts, items, strict=True)]

    def load(plain: Any) -> tuple[Any, ...]:
        items = _require_items(plain, len(parts), tuple)
        return tuple(part.load(item) for part, item in zip(parts, items, strict=True))

    return Converter(dump, load)


def _build_set_converter(kind: type, item: Converter) -> Converter:
    def dump(value: Any) -> list[Any]:
        return list(map(item.dump, sort_set(_require_instance(value, set | frozenset, kind))))

    def load(plain: Any) -> Any:
        return kind(map(item.load, _require_instance(plain, list, kind)))

    return Converter(dump, load)


def _find_plain_key_type(annotation: Any) -> type | None:
    """Return `int` or `str` if all values of a type are dumped as that, and otherwise None."""
    if annotation is int:
        return int
    if annotation in _TEXT_TYPES:
        return str
    if isinstance(annotation, EnumType):
        members: list[Enum] = list(annotation)
        kinds = {type(member.value) for member in members}
        return kinds.pop() if kinds in ({int}, {str}) else None
    return None


def _build_keyed_converter(
    key_type: type, key: Converter, item: Converter, *, is_legacy: bool
) -> Converter:
    """Build the converter for a dict whose keys must become text, as JSON requires.

    Old rows have their integer keys in the order of their text, and these are sorted when they are
    loaded. A dict that really has that order, such as 10 before 2, is told apart from those by a
    leading zero in its last key, which the previous release can read too.
    """
    is_numeric = key_type is int and not is_legacy

    def dump(value: Any) -> dict[str, Any]:
        plain = {str(key.dump(name)): item.dump(each) for name, each in value.items()}
        if is_numeric and (names := list(plain)) == sorted(names) != sorted(names, key=int):
            last, each = plain.popitem()
            plain[last.zfill(len(last) + 1)] = each
        return plain

    def load(plain: Any) -> dict[Any, Any]:
        names = list(_require_instance(plain, dict, dict))
        if is_legacy or (is_numeric and _is_sorted_as_text(names)):
            names.sort(key=key_type)
        return {key.load(key_type(name)): item.load(plain[name]) for name in names}

    return Converter(dump, load)


def _is_sorted_as_text(numbers: list[Any]) -> bool:
    return bool(numbers) and numbers == sorted(numbers) and numbers[-1] == str(int(numbers[-1]))


def _build_model_converter(
    kind: Any, on_unknown: OnUnknown, *, is_basic: bool, is_legacy: bool
) -> Converter:
    classes: set[type] = set()
    _check_model_serializes_losslessly(kind, kind.__name__, classes)
    has_sets = any(issubclass(each, Set) for each in classes)
    if has_sets and is_basic:
        raise TypeError(f"{kind.__name__} holds a set")
    loaders = {
        "skip": partial(load_skipping_unknown, kind),
        "refuse": partial(load_refusing_unknown, kind),
        "by_class": kind.model_validate if is_legacy else partial(load_model, kind),
    }

    def dump(value: Any) -> Any:
        plain = dump_model(_require_exact_class(value, kind))
        if not is_legacy:
            schema = inspect_model(kind)
            if schema.unread_field is not None:
                check_aliases_are_read(kind, plain, schema.unread_field)
            if on_unknown == "refuse" and schema.has_optional:
                plain = keep_fields_unset(schema, value, plain)
        return sort_dumped_sets(value, plain) if has_sets else plain

    return Converter(dump, loaders[on_unknown])


def _build_dataclass_converter(
    kind: type, build: Callable[..., Converter], on_unknown: OnUnknown, *, is_init_only: bool
) -> Converter:
    """Build the converter for a dataclass.

    A field with `init=False` is stored only if loading would not give it its value anyway.
    """
    hints = get_type_hints(kind)
    parts = {item.name: build(hints[item.name]) for item in fields(kind) if item.init}
    assigned = {item.name: item for item in fields(kind) if not (item.init or is_init_only)}

    factories = _find_default_factories(kind, hints, build) if on_unknown == "skip" else {}

    def load_stored(plain: Any) -> Any:
        value = load(plain)
        for name, factory in factories.items():
            if name not in plain:
                factory.check_is_repeatable()
        return value

    def load(plain: Any) -> Any:
        arguments = {}
        for name, each in plain.items():
            if name in parts:
                arguments[name] = parts[name].load(each)
            elif name not in assigned and on_unknown != "skip":
                raise build_unknown_field_error(kind, name)
        value = kind(**arguments)
        for name in assigned.keys() & plain.keys():
            object.__setattr__(value, name, build(hints[name]).load(plain[name]))
        return value

    def dump(value: Any) -> Any:
        _require_exact_class(value, kind)
        plain = {name: part.dump(getattr(value, name)) for name, part in parts.items()}
        loaded = load(plain) if assigned else None
        for name, item in assigned.items():
            each = getattr(value, name, MISSING)
            is_generated = item.default_factory is not MISSING and bool(each)  # It may not repeat.
            if each is not MISSING and (is_generated or each != getattr(loaded, name, MISSING)):
                # A cache, such as a set, is not stored.
                build_field = build if item.compare else partial(build, is_basic=True)
                try:
                    plain[name] = build_field(hints[name]).dump(each)
                except TypeError:
                    if item.compare:  # Otherwise it is not part of the value, such as a lock.
                        raise
        return plain

    return Converter(dump, load_stored if factories else load)


def _find_default_factories(
    kind: type, hints: dict[str, Any], build: Callable[..., Converter]
) -> dict[str, DefaultFactory]:
    """Return the factories of a dataclass's stored fields, unless they are known to be constant."""
    factories = {}
    for item in fields(kind):
        # A dataclass of pydantic may have a Field as the default.
        factory = getattr(item.default, "default_factory", item.default_factory)
        is_derived = getattr(item.default, "default_factory_takes_validated_data", False)
        if factory in (MISSING, None, *EMPTY_FACTORIES) or is_derived:
            continue
        if not (item.init or item.compare):
            try:
                build(hints[item.name], is_basic=True)
            except (TypeError, NameError):  # The field is not part of the value, such as a lock.
                continue
        factories[item.name] = DefaultFactory(kind, item.name, cast("Any", factory))
    return factories


def _check_model_serializes_losslessly(annotation: Any, path: str, seen: set[type]) -> None:
    """Raise TypeError if pydantic would dump a part of a model incompletely or in random order."""
    for argument in get_args(annotation):
        _check_model_serializes_losslessly(argument, path, seen)
    kind = get_origin(annotation) or annotation
    if not isinstance(kind, type):
        return
    # Sorting what pydantic has dumped would separate the objects from their unknown fields.
    if issubclass(kind, Set) and has_named_fields(annotation):
        raise TypeError(f"{path} holds a set of models or dataclasses; use a list or a dict")
    if kind in seen:
        return
    seen.add(kind)
    if hasattr(kind, "get_secret_value"):
        raise TypeError(f"{path} holds a secret, which pydantic replaces with asterisks")
    for name, field in getattr(kind, "model_fields", {}).items():
        if field.exclude:
            raise TypeError(f"{kind.__name__}.{name} is excluded, so its value would be lost")
        _check_model_serializes_losslessly(field.annotation, f"{kind.__name__}.{name}", seen)
    if is_dataclass(kind) or issubclass(kind, dict | tuple):  # TypedDict and NamedTuple, too.
        for name, hint in get_type_hints(kind).items():
            _check_model_serializes_losslessly(hint, f"{kind.__name__}.{name}", seen)


def _build_union_converter(members: list[Any], build: Callable[[Any], Converter]) -> Converter:
    """Build the converter for a union type.

    If the union has several member classes, each value is stored with its class name.
    """
    if len(members) == 1:
        return build(members[0])
    named = {member.__name__: build(member) for member in members}
    if len(named) < len(members):
        raise TypeError(f"the classes in a union must have distinct names, got {members!r}")

    def dump(value: Any) -> Any:
        if (name := type(value).__name__) not in named:
            raise TypeError(f"expected {' or '.join(named)}, not {name}")
        return [name, named[name].dump(value)]

    def load(plain: Any) -> Any:
        if plain[0] not in named:
            raise UnknownName(f"unknown class {quote(plain[0])}, expected {' or '.join(named)}")
        return named[plain[0]].load(plain[1])

    return Converter(dump, load)


def _require_instance(value: Any, accepted: Any, kind: type) -> Any:
    if not isinstance(value, accepted):
        raise TypeError(f"expected {kind.__name__}, not {type(value).__name__}")
    return value


def _require_items(value: Any, count: int, kind: type) -> Any:
    if len(_require_instance(value, list | tuple, kind)) != count:
        raise TypeError(f"expected a {kind.__name__} of {count} items, not {len(value)}")
    return value


def _require_exact_class(value: Any, kind: type) -> Any:
    """Return `value` if its type is exactly `kind`; otherwise raise TypeError.

    An instance of a subclass is refused, because it would be loaded as `kind` and lose its extra
    fields.
    """
    if type(value) is not kind:
        raise TypeError(f"expected {kind.__name__}, not {type(value).__name__}")
    return value


def _unwrap_enum(value: Any) -> Any:
    """Return the value of an enum member, whose `str` would be its name."""
    return value.value if isinstance(value, Enum) else value
