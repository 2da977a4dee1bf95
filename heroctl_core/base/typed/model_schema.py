"""Find out once what loading and dumping must know about a pydantic model and its parts.

The model's core schema is read instead of its annotations, because it has resolved all forward
references, type aliases, alias generators and inherited settings.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import MISSING, field
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ..deferred import dataclass
from .default_factories import EMPTY_FACTORIES, DefaultFactory
from .unknown_fields import name_parts, unwrap_root_model

_Schema = Mapping[str, Any]

_CACHED_MODELS: Final = 1024
_CHILDREN: Final = (
    "schema",
    "items_schema",
    "keys_schema",
    "values_schema",
    "lax_schema",
    "json_schema",
    "arguments_schema",
    "steps",
    "choices",
    "fields",
)
_SEQUENCES: Final = (list, tuple, deque)
_OBJECT_TYPES: Final = ("model", "dataclass", "definition-ref")
# The schemas that accept the plain form of their values even if they are strict.
_PLAIN_TYPES: Final = frozenset(
    {"any", "none", "bool", "int", "float", "str", "literal", "list", "dict", "nullable", "default"}
    | {"model", "model-fields", "model-field", "definitions", "definition-ref"}
)


class OptionalField(NamedTuple):
    """A field of a model that has a default.

    Attributes:
        attribute: The field's name in Python.
        key: Its name in the plain data.
        default: The value that loading certainly gives it if it is omitted, or MISSING.
    """

    attribute: str
    key: str
    default: Any


class GeneratedField(NamedTuple):
    """A field whose default comes from a factory that may not be repeatable."""

    attribute: str
    keys: frozenset[str]  # Every name under which it may be stored.
    factory: DefaultFactory
    is_derived: bool  # Whether the factory takes the other fields.


@dataclass(slots=True)
class ClassFields:
    """The fields of one model or dataclass that need attention.

    Attributes:
        optional: The fields that may be unset. A dataclass has none.
        generated: The fields that a stored value may not lack.
        nested: The key of each attribute that may hold further models or dataclasses.
    """

    optional: list[OptionalField] = field(default_factory=list)
    generated: list[GeneratedField] = field(default_factory=list)
    nested: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class ModelSchema:
    """A summary of a model and all classes in it.

    Attributes:
        classes: The fields of each model and dataclass.
        is_strict: Whether a part refuses the plain form of its own value, unless it reads JSON.
        has_optional: Whether any class has `optional` fields.
        has_generated: Whether any class has `generated` fields.
        has_functions: Whether a part has a validator or a serializer.
        is_flat: Whether the model holds no further models or dataclasses.
        unread_field: A field that is dumped under a name that loading does not look for.
    """

    classes: dict[type, ClassFields] = field(default_factory=dict)
    is_strict: bool = False
    has_optional: bool = False
    has_generated: bool = False
    has_functions: bool = False
    is_flat: bool = False
    unread_field: str | None = None

    def list_objects(self, value: Any, plain: Any) -> list[tuple[Any, Any, ClassFields]]:
        """Return each model and dataclass in a value, with its part of `plain` or else None."""
        objects: list[tuple[Any, Any, ClassFields]] = []
        self._collect(value, plain, objects)
        return objects

    def _collect(self, value: Any, plain: Any, objects: list[tuple[Any, Any, ClassFields]]) -> None:
        if (found := self.classes.get(type(value))) is not None:
            plain = plain if type(plain) is dict else None
            objects.append((value, plain, found))
            if found.nested:
                for attribute, key in found.nested.items():
                    part = plain.get(key) if plain else None
                    self._collect(getattr(value, attribute, None), part, objects)
        elif isinstance(value, _SEQUENCES):
            is_aligned = type(plain) is list and len(plain) == len(value)
            for index, item in enumerate(value):
                self._collect(item, plain[index] if is_aligned else None, objects)
        elif isinstance(value, dict):
            parts = name_parts(value, plain) if type(plain) is dict else {}
            for key, item in (parts or value).items():
                self._collect(item, plain[key] if parts else None, objects)
        elif (root := unwrap_root_model(value)) is not value:
            self._collect(root, plain, objects)


@lru_cache(maxsize=_CACHED_MODELS)
def inspect_model(model: type) -> ModelSchema:
    """Summarize a model. Call this when it is first used, because it may be incomplete before."""
    reader = _SchemaReader()
    reader.visit(getattr(model, "__pydantic_core_schema__", {}), {}, is_in_union=False)
    summary = reader.summary
    for kind, each in summary.classes.items():
        # Without its defaults, an object could load as another member of a union, or get the
        # defaults of the base class that its field declares.
        if kind in reader.union_members or not summary.classes.keys().isdisjoint(kind.__mro__[1:]):
            each.optional = [optional._replace(default=MISSING) for optional in each.optional]
    summary.has_optional = any(each.optional for each in summary.classes.values())
    summary.has_generated = any(each.generated for each in summary.classes.values())
    summary.is_flat = model in summary.classes and not summary.classes[model].nested
    return summary


class _SchemaReader:
    def __init__(self) -> None:
        self.summary = ModelSchema()
        self.union_members: set[type] = set()  # The classes at any depth of a union.
        self._definitions: dict[str, _Schema] = {}
        self._visited: set[tuple[str, bool]] = set()

    def visit(self, schema: _Schema, owner: _Schema, *, is_in_union: bool) -> None:
        """Read a schema that is part of the model or dataclass `owner`."""
        kind = schema.get("type")
        self._definitions |= {each["ref"]: each for each in schema.get("definitions", ())}
        if schema.get("strict", owner.get("config", {}).get("strict")):
            has_text_keys = schema.get("keys_schema", {}).get("type", "str") in ("str", "any")
            self.summary.is_strict |= kind not in _PLAIN_TYPES or not has_text_keys
        elif schema.get("keys_schema", {}).get("strict") or _is_strict_dataclass(schema):
            self.summary.is_strict = True
        self.summary.has_functions |= "function" in schema or "serialization" in schema
        if kind == "definition-ref":
            reference = schema["schema_ref"]
            if (reference, is_in_union) not in self._visited:
                self._visited.add((reference, is_in_union))
                self.visit(self._definitions[reference], owner, is_in_union=is_in_union)
        elif kind in ("model", "dataclass"):
            owner = schema
            if is_in_union:
                self.union_members.add(schema["cls"])
        elif kind == "model-fields":
            self._read_fields(owner, schema["fields"])
        elif kind == "dataclass-args":
            self._read_fields(owner, {each["name"]: each for each in schema["fields"]})
        for child in _iterate_children(schema):
            self.visit(child, owner, is_in_union=is_in_union or "choices" in schema)

    def _read_fields(self, owner: _Schema, fields: Mapping[str, _Schema]) -> None:
        kind = owner["cls"]
        found = self.summary.classes[kind] = ClassFields()
        for name, each in fields.items():
            key = each.get("serialization_alias", name)
            accepted = _list_accepted_keys(name, each, owner.get("config", {}))
            if key not in accepted:
                self.summary.unread_field = f"{kind.__name__}.{name}"
            schema = each["schema"]
            if _may_hold_object(schema):
                found.nested[name] = key
            if schema["type"] != "default":
                continue
            default = schema.get("default", MISSING)
            if (factory := schema.get("default_factory")) in EMPTY_FACTORIES:
                default = factory()
            elif factory is not None:
                checked = DefaultFactory(kind, name, factory)
                is_derived = schema.get("default_factory_takes_data", False)
                found.generated.append(GeneratedField(name, accepted, checked, is_derived))
            if owner["type"] == "model":
                found.optional.append(OptionalField(name, key, default))


def _list_accepted_keys(name: str, schema: _Schema, config: _Schema) -> frozenset[str]:
    """Return the keys from which loading takes a field."""
    alias = schema.get("validation_alias")
    if alias is None or not config.get("validate_by_alias", True):
        return frozenset([name])
    # An alias is a key, a path or a list of paths.
    paths = [[alias]] if isinstance(alias, str) else alias if type(alias[0]) is list else [alias]
    is_name_accepted = config.get("validate_by_name") or config.get("populate_by_name")
    return frozenset([path[0] for path in paths] + [name] * bool(is_name_accepted))


def _is_strict_dataclass(schema: _Schema) -> bool:
    return schema.get("type") == "dataclass" and bool(schema.get("config", {}).get("strict"))


def _may_hold_object(schema: _Schema) -> bool:
    return schema.get("type") in _OBJECT_TYPES or any(
        map(_may_hold_object, _iterate_children(schema))
    )


def _iterate_children(schema: _Schema) -> Iterator[_Schema]:
    for name in _CHILDREN:
        children = schema.get(name, [])
        if isinstance(children, dict):
            children = children.values() if name in ("choices", "fields") else [children]
        for child in children:
            child = child[0] if isinstance(child, tuple) else child  # A choice may have a label.
            if isinstance(child, dict):
                yield child
