"""A configuration as a list of keys with their values, and how two of them differ. Pure.

For people: keys as server.yaml has them, secrets hidden.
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
_UNKNOWN: Final = ("continuous", None)


@dataclass(frozen=True, slots=True)
class Change:
    """One key whose value is another one now. `is_taken`: a running server can use the new one."""

    key: str
    before: str
    after: str
    is_taken: bool


def leaves(value: object, key: str = "") -> Iterator[tuple[str, object]]:
    """Every value with its key, as in backup.storage[0].bucket. An empty list is a value."""
    if is_dataclass(value) and not isinstance(value, Secret):
        for field in fields(value):
            name = f"{key}.{_KEYS_WITHOUT_UNIT.get(field.name, field.name)}"
            yield from leaves(getattr(value, field.name), name.removeprefix("."))
    elif isinstance(value, Mapping) and value:
        for name, item in value.items():
            yield from leaves(item, f"{key}.{name}")
    elif isinstance(value, tuple) and value:
        for index, item in enumerate(value):
            yield from leaves(item, f"{key}[{index}]")
    else:
        yield key, value


def tree(value: object) -> Any:
    """A block as server.yaml can have it, defaults included; a secret is only said to be there."""
    if is_dataclass(value) and not isinstance(value, Secret):
        names = (field.name for field in fields(value))
        return {_KEYS_WITHOUT_UNIT.get(name, name): tree(getattr(value, name)) for name in names}
    if isinstance(value, tuple):
        return [tree(item) for item in value]
    if isinstance(value, Mapping):
        return {key: tree(item) for key, item in value.items()}
    return shown(value)


def shown(value: object) -> bool | int | str | list[object] | dict[str, object] | None:
    """A value of `leaves` as JSON has it."""
    if isinstance(value, str) and "://" in value:  # An endpoint may contain a password.
        return redact(value)
    if value is None or isinstance(value, bool | int | str):
        return value
    if isinstance(value, Secret):
        return HIDDEN
    return {} if value == {} else [] if value == () else str(value)


def reloaded(running: Config, file: Config) -> Config:
    """What a server that runs with `running` can go on with when it is told to read `file`: logs,
    limits, channels, backups but for their keys, the clusters of restore tests, and other TLS
    files, but not TLS where there was none."""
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


def digest(block: object) -> str:
    """Equal for equal blocks, whatever secrets they have; also in 0.2.0, which does not know
    `continuous`."""
    known = {
        key: value if isinstance(value, str) else shown(value)  # Other releases redact no text.
        for key, value in leaves(block)
        if (key, value) != _UNKNOWN
    }
    text = json.dumps(known, sort_keys=True)
    return sha256(text.encode()).hexdigest()[:16]


def changes(running: Config, file: Config) -> list[Change]:
    """What is different in `file`, key by key, in the order of the keys."""
    before, after, taken = map(_given, (running, file, reloaded(running, file)))
    return [
        Change(
            key,
            _text(before.get(key)),
            _text(after.get(key)),
            is_taken=taken.get(key) == after.get(key),
        )
        for key in {**before, **after}
        if before.get(key) != after.get(key)
    ]


def _given(config: Config) -> dict[str, object]:
    """Every value but those that say nothing: an empty list is the same as none."""
    return {key: value for key, value in leaves(config) if value not in (None, (), {})}


def _text(value: object) -> str:
    plain = shown(value)
    return "not set" if plain in (None, [], {}) else str(plain)
