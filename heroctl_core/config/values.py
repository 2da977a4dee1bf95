"""Flatten, serialize and compare configurations.

The output is meant for operators: keys are spelled as in server.yaml, and secrets are hidden.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass, replace
from hashlib import sha256
from typing import Any, Final

from ..base.json_text import HIDDEN
from ..base.redaction import redact
from .model import Config, Secret

_KEYS_WITHOUT_UNIT: Final = {"jitter_s": "jitter"}
_UNSET_CONTINUOUS: Final = ("continuous", None)


@dataclass(frozen=True, slots=True)
class ConfigChange:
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
        for field in fields(value):
            name = f"{key}.{_KEYS_WITHOUT_UNIT.get(field.name, field.name)}"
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
        names = (field.name for field in fields(value))
        return {
            _KEYS_WITHOUT_UNIT.get(name, name): to_json_tree(getattr(value, name)) for name in names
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

    These are logging, limits, alert channels, backups except for their keys, restore test clusters,
    and TLS files. TLS itself cannot be turned on or off.
    """
    tls = file.tls if running.has_tls and file.has_tls else running.tls
    backup = replace(
        file.backup,
        encryption_key_file=running.backup.encryption_key_file,
        encryption_recipients=running.backup.encryption_recipients,
    )
    return replace(
        running,
        log=file.log,
        limits=file.limits,
        alerts=file.alerts,
        clusters=file.clusters,
        drill=file.drill,
        tls=tls,
        backup=backup,
    )


def compute_config_digest(block: object) -> str:
    """Return a hash of a block that does not depend on its secrets.

    An unset `continuous` is omitted, so that the hash matches release 0.2.0, which lacks that key.
    """
    flattened = {
        key: value
        if isinstance(value, str)
        else to_json_value(value)  # Other releases redact no text.
        for key, value in flatten_config(block)
        if (key, value) != _UNSET_CONTINUOUS
    }
    text = json.dumps(flattened, sort_keys=True)
    return sha256(text.encode()).hexdigest()[:16]


def diff_configs(running: Config, file: Config) -> list[ConfigChange]:
    """Return the keys whose values differ between `running` and `file`, in key order."""
    before, after, applied = map(
        _collect_set_values, (running, file, merge_reloadable(running, file))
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


def _collect_set_values(config: Config) -> dict[str, object]:
    """Return the values that are set, by key. An empty list or mapping counts as unset."""
    return {key: value for key, value in flatten_config(config) if value not in (None, (), {})}


def _format_value(value: object) -> str:
    plain = to_json_value(value)
    return "not set" if plain in (None, [], {}) else str(plain)
