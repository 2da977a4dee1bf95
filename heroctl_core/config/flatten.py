"""Flatten, serialize and compare configurations.

The output is meant for operators: keys are spelled as in server.yaml, and secrets are hidden.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import is_dataclass, replace
from hashlib import sha256
from typing import Any, NamedTuple

from ..base.previous_release import KEYS_OMITTED_FROM_DIGEST
from ..base.redaction import HIDDEN, redact
from .model import Config, Secret
from .options import get_key_name, list_keys, list_option_fields


class ConfigChange(NamedTuple):
    """A key whose value differs between two configurations.

    `is_reloadable` is true if a running server can apply the new value without a restart.
    """

    key: str
    before: str
    after: str
    is_reloadable: bool


def flatten_config(value: object, key: str = "") -> Iterator[tuple[str, object]]:
    """Yield each value with its dotted key, such as backup.storage[0].bucket.

    An empty list or mapping counts as a value.
    """
    if is_dataclass(value) and not isinstance(value, Secret):
        for field in list_option_fields(value):
            name = f"{key}.{get_key_name(field)}"
            yield from flatten_config(getattr(value, field.name), name.removeprefix("."))
    elif isinstance(value, Mapping) and value:
        for name, item in value.items():
            yield from flatten_config(item, f"{key}.{name}")
    elif isinstance(value, tuple) and value:
        for index, item in enumerate(value):
            yield from flatten_config(item, f"{key}[{index}]")
    else:
        yield key, value


def to_json_tree(value: object) -> Any:
    """Convert a block to nested JSON values, with defaults included and secrets hidden."""
    if is_dataclass(value) and not isinstance(value, Secret):
        return {
            get_key_name(f): to_json_tree(getattr(value, f.name)) for f in list_option_fields(value)
        }
    if isinstance(value, tuple):
        return [to_json_tree(item) for item in value]
    if isinstance(value, Mapping):
        return {key: to_json_tree(item) for key, item in value.items()}
    return to_json_value(value)


def to_json_value(value: object) -> bool | int | str | list[object] | dict[str, object] | None:
    """Convert a single configuration value to JSON, hiding any secret."""
    if isinstance(value, str) and "://" in value:  # An endpoint may contain a password.
        return redact(value)
    if value is None or isinstance(value, bool | int | str):
        return value
    if isinstance(value, Secret):
        return HIDDEN
    return {} if value == {} else [] if value == () else str(value)


def merge_reloadable(running: Config, file: Config) -> Config:
    """Return `running` updated with the settings from `file` that need no restart.

    TLS files can be replaced, but TLS itself cannot be turned on or off, and neither can
    `tls.auto`.
    """
    merged = _merge_reloadable_keys(running, file, is_reloadable=False)
    if (running.has_tls, running.tls.auto) != (file.has_tls, file.tls.auto):
        merged["tls"] = running.tls
    return replace(file, **merged)


def _merge_reloadable_keys(
    running_block: Any, file_block: Any, *, is_reloadable: bool
) -> dict[str, Any]:
    """Merge a configuration block of the running server with the same block from the file.

    Return the value of each key: from the file if the key can be reloaded without a restart,
    otherwise from the running server. `is_reloadable` is the default for keys that do not declare
    this.
    """
    block: type = type(running_block)
    merged = {}
    for key in list_keys(block).values():
        reloads = is_reloadable if key.option.reloads is None else key.option.reloads
        old = getattr(running_block, key.attribute)
        new = getattr(file_block, key.attribute)
        if key.is_block and type(old) is type(new) is key.type:
            merged[key.attribute] = key.type(
                **_merge_reloadable_keys(old, new, is_reloadable=reloads)
            )
        else:
            merged[key.attribute] = new if reloads else old
    return merged


def compute_config_digest(block: object) -> str:
    """Return a hash of a block that does not depend on its secrets.

    So that the hash matches that of the previous release, some keys are omitted at their defaults,
    and text is not redacted.
    """
    flattened = {
        key: value if isinstance(value, str) else to_json_value(value)
        for key, value in flatten_config(block)
        if (key.rpartition(".")[2], value) not in KEYS_OMITTED_FROM_DIGEST
    }
    text = json.dumps(flattened, sort_keys=True)
    return sha256(text.encode()).hexdigest()[:16]


def diff_configs(running: Config, file: Config) -> list[ConfigChange]:
    """Return the keys whose values differ between `running` and `file`, in key order."""
    before, after, applied = map(
        _collect_non_empty_values, (running, file, merge_reloadable(running, file))
    )
    return [
        ConfigChange(
            key,
            _format_value(before.get(key)),
            _format_value(after.get(key)),
            is_reloadable=applied.get(key) == after.get(key),
        )
        for key in {**before, **after}
        if before.get(key) != after.get(key)
    ]


def _collect_non_empty_values(config: Config) -> dict[str, object]:
    """Return the values that are set, by key. An empty list or mapping counts as unset."""
    return {key: value for key, value in flatten_config(config) if value not in (None, (), {})}


def _format_value(value: object) -> str:
    plain = to_json_value(value)
    return "not set" if plain in (None, [], {}) else str(plain)
