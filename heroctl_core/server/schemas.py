"""Conversion of Python types to JSON schemas, and the schemas that many operations share. Pure.

Wherever a declaration takes a type, it accepts these forms:

- `str`, `int` (not negative), `float`, `bool`, `Any`, a `Literal`, an enum, `list[...]`,
  `dict[str, ...]`, a `tuple`, a `TypedDict` (see responses/), and unions of these.
- A `Schema`. In a function's signature, write it as `Annotated[python_type, schema]`.
- `[item]` for a list, and `{"name other optional?": type}` for an object. One key may name several
  fields of the same type, and `?` marks a field that may be absent.
- A function that returns a type, which postpones an import until the schema is needed.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import EnumType
from functools import cached_property
from types import FunctionType, NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    NotRequired,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from ..responses.common import ALWAYS_SENT, COMPONENT_TITLES, Keywords, Name, PageJson, T, Time

Json = dict[str, Any]
JsonSchema = Mapping[str, Any]


class Schema:
    """A type with additional JSON Schema keywords. `schema | None` also allows null."""

    def __init__(self, base: object = Any, /, **keywords: object) -> None:
        self._base = base
        self._keywords = keywords

    @cached_property
    def json(self) -> JsonSchema:
        return {**to_json_schema(self._base), **self._keywords}

    def __or__(self, other: object) -> Schema:
        return any_of(self, other)


_SCALARS: Final[dict[object, JsonSchema]] = {
    Any: {},
    None: {"type": "null"},
    NoneType: {"type": "null"},
    str: {"type": "string"},
    int: {"type": "integer", "minimum": 0},
    float: {"type": "number"},
    bool: {"type": "boolean"},
}


def to_json_schema(declared: Any) -> JsonSchema:
    """Return the JSON schema of a type in one of the forms that this module describes."""
    if isinstance(declared, Schema):
        return declared.json
    if isinstance(declared, FunctionType):
        return to_json_schema(declared())
    if isinstance(declared, list):
        return {"type": "array", "items": to_json_schema(*declared)}
    if isinstance(declared, dict):
        fields = {name: kind for names, kind in declared.items() for name in names.split()}
        properties = {name.rstrip("?"): to_json_schema(kind) for name, kind in fields.items()}
        required = [name for name in fields if not name.endswith("?")]
        return {"type": "object", "properties": properties, "required": required}
    origin = get_origin(declared)
    arguments = get_args(declared)
    if is_typeddict(origin or declared):
        return _convert_typed_dict(declared)
    if origin is NotRequired:
        return to_json_schema(arguments[0])
    if origin is Annotated and isinstance(arguments[-1], Keywords):
        keywords = {name: value for more in arguments[1:] for name, value in more.keywords.items()}
        return {**to_json_schema(arguments[0]), **keywords}
    if origin is Annotated:
        return to_json_schema(arguments[1])
    if origin in (Union, UnionType):
        return any_of(*arguments).json
    if origin is Literal or isinstance(declared, EnumType):
        return choice(*arguments or declared).json
    if origin is list:
        return to_json_schema([*arguments])
    if origin is tuple:
        item_types = [to_json_schema(item)["type"] for item in arguments]
        return Schema(
            [Schema(type=item_types)], minItems=len(arguments), maxItems=len(arguments)
        ).json
    if origin is dict:
        return {"type": "object"} if arguments[1] is Any else map_of(arguments[1]).json
    return _SCALARS[declared]


def _convert_typed_dict(declared: Any) -> JsonSchema:
    """Return the schema of a TypedDict, which may have the type parameter `T`."""
    origin = get_origin(declared) or declared
    generic = declared if get_args(declared) else getattr(origin, "__orig_bases__", [None])[0]
    fields = {}
    for name, hint in get_type_hints(origin, include_extras=True).items():
        if T in getattr(hint, "__parameters__", [hint]):
            hint = get_args(generic)[0] if hint is T else hint[get_args(generic)]
        is_optional = get_origin(hint) is NotRequired and ALWAYS_SENT not in get_args(
            *get_args(hint)
        )
        fields[name + "?" * is_optional] = hint
    schema = dict(to_json_schema(fields))
    if origin is PageJson:
        schema["title"] = schema["properties"]["items"]["items"]["title"] + "Page"
    elif origin in COMPONENT_TITLES:
        schema["title"] = COMPONENT_TITLES[origin]
        schema |= {"description": origin.__doc__} if origin.__doc__ else {}
    return schema


def any_of(*alternatives: object) -> Schema:
    # The schemas are built on first use, so that they do not delay the start of a node.
    return Schema(lambda: Schema(anyOf=[*map(to_json_schema, alternatives)]))


def choice(*words: str) -> Schema:
    """Return the type of a string that is one of `words`."""
    return Schema(str, const=words[0]) if len(words) == 1 else Schema(str, enum=[*map(str, words)])


def map_of(value: object) -> Schema:
    """Return the type of an object with arbitrary keys."""
    return Schema(type="object", additionalProperties=to_json_schema(value))


def closed(fields: Json, **keywords: object) -> Schema:
    """Return the schema of a JSON object that allows only the given fields."""
    return Schema(fields, additionalProperties=False, **keywords)


def get_fields(schema: JsonSchema, *, optional: bool = False) -> Json:
    """Convert an object's JSON schema to a dict that maps each field name to its `Schema`.

    The name of an optional field ends in `?`. With `optional`, every field is made optional.
    """
    return {
        name + "?" * (optional or name not in schema["required"]): Schema(**field)
        for name, field in schema["properties"].items()
    }


NAME: Final = Schema(Name)
INTEGER: Final = Schema(type="integer")
TIME: Final = Schema(Time)
