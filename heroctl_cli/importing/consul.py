"""Convert the output of `consul kv export` to text settings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .conversion import (
    Conversion,
    MalformedInput,
    decode_base64,
    require_list,
    require_mapping,
    require_text,
)


def convert_consul(documents: Sequence[Any], conversion: Conversion) -> None:
    """Add a setting for each key, or raise MalformedInput."""
    entries = (entry for document in documents for entry in require_list(document, "a document"))
    for number, value in enumerate(entries, 1):
        # Consul's HTTP API returns the same fields with capital letters.
        entry = {k.lower(): v for k, v in require_mapping(value, f"entry {number}").items()}
        if value and len(entry) != len(value):
            raise MalformedInput(f"entry {number} has a field twice, in upper and lower case")
        key = require_text(entry.get("key"), f"the key of entry {number}")
        if not key or "value" not in entry:
            raise MalformedInput(f"entry {number} needs a key and a value")
        data = decode_base64(entry["value"], f"the value of {key}")
        if key.endswith("/"):
            reason = (
                "this folder has a value, but a name cannot end in /"
                if data
                else "folders need no entry"
            )
            conversion.omit(key, reason, is_harmless=not data)
            continue
        conversion.add_setting(key, data)
        used = ("key", "value") if entry.get("flags") else ("key", "value", "flags")
        conversion.omit_other_keys(key, entry, used)
