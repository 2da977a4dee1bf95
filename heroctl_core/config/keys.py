"""All keys of server.yaml by dotted name, and the JSON Schema that describes them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from .flatten import to_json_tree
from .model import Config
from .options import REQUIRED, Key, list_keys

_SCHEMA_DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"
_JSON_TYPES: Final = {bool: "boolean", int: "integer"}


def _walk_config_keys(block: type, prefix: str = "") -> Iterator[tuple[str, Key]]:
    for name, key in list_keys(block).items():
        yield prefix + name, key
        if key.is_block:
            yield from _walk_config_keys(key.type, f"{prefix}{name}.")


# A block precedes its keys. For a list or a mapping, the keys are those of one item.
KEYS: Final = dict(_walk_config_keys(Config))


def build_json_schema() -> dict[str, Any]:
    """Return the JSON Schema of server.yaml, with a description for each key.

    A schema cannot check everything, such as cron expressions or whether a key file exists.
    `heroctl config check` does that.
    """
    blocks = {key.type.__name__: key.type for key in KEYS.values() if key.is_block}
    definitions = {name: _build_block_schema(blocks[name], name) for name in sorted(blocks)}
    root = _build_block_schema(Config, "HeroCtl server.yaml")
    return {"$schema": _SCHEMA_DIALECT, "$defs": definitions, **root}


def _build_block_schema(block: type, title: str) -> dict[str, Any]:
    keys = list_keys(block)
    properties = {name: _build_key_schema(key) for name, key in keys.items()}
    schema = {"additionalProperties": False, "properties": properties}
    if required := [name for name, key in keys.items() if key.default is REQUIRED]:
        schema["required"] = required
    return schema | {"title": title, "type": "object"}


def _build_key_schema(key: Key) -> dict[str, Any]:
    schema = item = _build_item_schema(key)
    if key.container is tuple:
        schema = {"items": item, "type": "array"}
    elif key.container:
        schema = {"additionalProperties": item, "type": "object"}
    if key.option.max_items:
        schema["maxItems"] = key.option.max_items
    if key.option.accepts_single:
        schema = {"anyOf": [item, schema]}
    if key.option.accepts_list:
        schema = {"anyOf": [schema, {"items": item, "type": "array"}]}
    if key.default is None:
        schema = {"anyOf": [schema, {"type": "null"}]}
    if key.default is not REQUIRED:
        schema["default"] = to_json_tree(key.make_default())
    return dict(sorted(schema.items()), description=key.option.description)


def _build_item_schema(key: Key) -> dict[str, Any]:
    if key.is_block:
        return {"$ref": f"#/$defs/{key.type.__name__}"}
    schema: dict[str, Any] = {}
    if key.option.choices:
        schema["enum"] = list(key.option.choices)
    if key.option.pattern:
        schema["pattern"] = key.option.pattern[0]
    if key.option.bounds:
        low, high = ("minimum", "maximum") if key.type is int else ("minLength", "maxLength")
        schema[high], schema[low] = reversed(key.option.bounds)
    return schema | {"type": _JSON_TYPES.get(key.type, "string")}
