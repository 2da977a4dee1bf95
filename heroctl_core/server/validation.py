"""Check the types in a request body against the JSON schema that its route publishes. Pure.

Only types are checked here. declaration.py checks for missing and unknown fields. Ranges and names
are checked by the code that uses them, which also serves the Python API. No message quotes a value:
it may be a secret.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from types import NoneType
from typing import Any, Final, NamedTuple

from ..base.formatting import describe_type
from ..errors import CommandRejected
from .schemas import JsonSchema

# For each type of JSON Schema, its Python types and its name in a message.
_TYPES: Final[dict[str, tuple[tuple[type, ...], str]]] = {
    "string": ((str,), "text"),
    "integer": ((int,), "an integer"),
    "number": ((int, float), "a number"),
    "boolean": ((bool,), "a boolean"),
    "object": ((dict,), "a map"),
    "array": ((list,), "a list"),
    "null": ((NoneType,), ""),
}
_INTEGERS: Final = range(-(2**63), 2**63)
_KEY_CHARACTERS: Final = 40

_Mismatch = tuple[tuple[str | int, ...], str]  # The path of a value and a description of its error.


class SchemaValidator(NamedTuple):
    """The types that a schema allows for one value and for the values inside it."""

    kind: str  # The kind of the document, or "" if the schema does not fix one.
    types: frozenset[type]
    expected: str  # The allowed types, as named in error messages.
    fields: Mapping[str, SchemaValidator | None]
    entries: SchemaValidator | None  # The validator for the values of a map with arbitrary keys.
    items: SchemaValidator | None

    def check(self, body: object, name: object = None) -> None:
        """Check a decoded body. `name` is the name of the object that it describes, if any.

        Raises:
            Invalid: The body is not valid. The message has the path of the first wrong value.
        """
        mismatch = self._find_type_mismatch(body)
        if mismatch is None:
            return
        path, problem = mismatch
        if self.kind == "secret":
            path = path[:1]  # A typo can turn part of a secret into a key of its metadata.
            problem = (
                problem if path == mismatch[0] else "must be a map of text to text: quote this"
            )
        location = "".join(f"[{p}]" if type(p) is int else f".{p:.{_KEY_CHARACTERS}}" for p in path)
        owner = f" of {self.kind} {name}" if path and self.kind and isinstance(name, str) else ""
        raise CommandRejected(
            "invalid", f"{location.removeprefix('.') or 'the body'}{owner} {problem}"
        )

    def _find_type_mismatch(self, value: Any) -> _Mismatch | None:
        kind = type(value)
        if kind not in self.types:
            can_quote = str in self.types and kind in (int, float, bool)
            return (
                (),
                f"is {describe_type(value)}, not {self.expected}" + ": quote this" * can_quote,
            )
        if kind is dict and (self.fields or self.entries):
            for key, item in value.items():
                if key in self.fields:
                    # A null field counts as absent; the route decides whether it is required.
                    inner = None if item is None else self.fields[key]
                else:
                    inner = self.entries
                if inner is None or (type(item) is str and str in inner.types):
                    continue  # Most values are text, which needs no further check.
                if mismatch := inner._find_type_mismatch(item):
                    return (key, *mismatch[0]), mismatch[1]
        elif kind is list and self.items is not None:
            for index, item in enumerate(value):
                if mismatch := self.items._find_type_mismatch(item):
                    return (index, *mismatch[0]), mismatch[1]
        elif kind is int and float not in self.types and value not in _INTEGERS:
            return (), "is outside the range of 64-bit integers"
        return None


def compile_schema(schema: JsonSchema) -> SchemaValidator | None:
    """Return the validator for a schema, or None if the schema allows any value.

    If `anyOf` offers several kinds of objects, their fields are not checked: the route has to pick
    the alternative, as server/operations.py does.
    """
    if not schema:
        return None
    alternatives = list(_flatten_schema_alternatives(schema))
    names = dict.fromkeys(name for name, _ in alternatives)
    as_map = _find_only_schema_of_type(alternatives, "object")
    as_list = _find_only_schema_of_type(alternatives, "array")
    fields = as_map.get("properties", {})
    return SchemaValidator(
        kind=fields.get("kind", {}).get("const", ""),
        types=frozenset(python_type for name in names for python_type in _TYPES[name][0]),
        expected=" or ".join(_TYPES[name][1] for name in names if name != "null"),
        fields={key: compile_schema(field) for key, field in fields.items()},
        entries=compile_schema(as_map.get("additionalProperties") or {}),
        items=compile_schema(as_list.get("items", {})),
    )


def _flatten_schema_alternatives(schema: JsonSchema) -> Iterator[tuple[str, JsonSchema]]:
    if "anyOf" in schema:
        for alternative in schema["anyOf"]:
            yield from _flatten_schema_alternatives(alternative)
    else:
        names = schema["type"]
        yield from ((name, schema) for name in ([names] if isinstance(names, str) else names))


def _find_only_schema_of_type(
    alternatives: Iterable[tuple[str, JsonSchema]], type_name: str
) -> JsonSchema:
    matching = [schema for name, schema in alternatives if name == type_name]
    return matching[0] if len(matching) == 1 else {}
