"""Convert Kubernetes Secrets to secrets and ConfigMaps to settings, named OBJECT/KEY.

Objects other than Secrets and ConfigMaps are left out, and so is all metadata.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from heroctl_core.base.variables import derive_variable_name

from .conversion import (
    Conversion,
    MalformedInput,
    decode_base64,
    require_list,
    require_mapping,
    require_text,
)

# The fields that hold values, and whether they are base64. A later field overrides an earlier one.
_DATA_FIELDS: Final = {
    "Secret": {"data": True, "stringData": False},
    "ConfigMap": {"binaryData": True, "data": False},
}
_KEY: Final = re.compile(r"[A-Za-z0-9_.-]+")


def convert_kubernetes(objects: Sequence[Any], conversion: Conversion, kind: str = "") -> None:
    """Convert objects and lists of them. `kind` applies to the objects that declare none."""
    for number, value in enumerate(objects, 1):
        if isinstance(value, list):
            convert_kubernetes(value, conversion, kind)
            continue
        item = require_mapping(value, f"object {number}")
        item_kind = require_text(item.get("kind", kind), f"the kind of object {number}")
        if not item_kind:
            raise MalformedInput(f"object {number} has no kind")
        if item_kind.endswith("List") and "items" in item:
            items = require_list(item["items"], f"items of the {item_kind}")
            convert_kubernetes(items, conversion, item_kind.removesuffix("List"))
        else:
            _convert_object(item_kind, item, conversion)


def _convert_object(kind: str, item: dict[str, Any], conversion: Conversion) -> None:
    metadata = require_mapping(item.get("metadata"), f"metadata of a {kind}")
    name = require_text(metadata.get("name"), f"the name of a {kind}")
    subject = f"{kind} {name}".strip()
    if kind not in _DATA_FIELDS:
        conversion.omit(subject, "only Secrets and ConfigMaps can be imported")
        return
    if not name:
        raise MalformedInput(f"a {kind} has no metadata.name")
    values: dict[str, bytes] = {}
    for field, is_base64 in _DATA_FIELDS[kind].items():
        entries = require_mapping(item.get(field), f"{subject}: {field}")
        for number, (key, value) in enumerate(entries.items(), 1):
            if not _KEY.fullmatch(key):  # With a mistyped separator, the key includes the value.
                raise MalformedInput(
                    f"{subject}: key {number} of {field} is invalid; allowed: ASCII letters, "
                    "digits, '_', '.' and '-', followed by a colon and a space"
                )
            path = f"{subject}: {field}.{key}"
            if key in values:
                reason = f"the other value of {key}, which {field} overrides"
                conversion.omit(subject, reason, is_harmless=True)
            values[key] = (
                decode_base64(value, path) if is_base64 else require_text(value, path).encode()
            )
    add = conversion.add_secret if kind == "Secret" else conversion.add_setting
    for key, data in values.items():
        add(f"{name}/{key}", data)
    if renamed := [key for key in values if derive_variable_name(key) != key]:
        advice = (
            f"map them with --{'secret' if kind == 'Secret' else 'setting'} to keep their names"
        )
        conversion.warnings.append(
            f"{subject}: exec sets {', '.join(renamed)} in upper case; {advice}"
        )
    if not values:
        conversion.omit(subject, "it has no values", is_harmless=True)
    others = item | {f"metadata.{key}": value for key, value in metadata.items()}
    used = ("apiVersion", "kind", "metadata", "metadata.name", *_DATA_FIELDS[kind])
    conversion.omit_other_keys(subject, others, used)
