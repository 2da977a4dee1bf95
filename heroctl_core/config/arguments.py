"""Validate the `backup` and `alerts` arguments of `open` and `connect`.

They take the blocks of server.yaml as Python values. The `normalize_*` functions turn those into
JSON values, which `connect` can pass to another process, and the `parse_*` functions validate them
like a file. Any value may be a secret, so an error here names only its key and its type.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NamedTuple

from ..base.hidden_values import HiddenDict, get_plain_type
from ..base.redaction import is_plain_word
from ..base.signatures import accepts_argument_count
from ..base.user import expand_own_home
from ..errors import ConfigError, UsageError
from .destinations import parse_destination, refuse_url_as_path
from .model import AlertChannel, Backup, Config

ARGUMENTS_HINT: Final = "pass backup= and alerts= to open() or connect() on every machine"

_DEPTH_MAX: Final = 8  # No block is nested this deeply, but a mapping may contain itself.
_SOURCE: Final = "arguments"
_SOURCE_PREFIX: Final = re.compile(rf"^{_SOURCE}(:\d+:\d+)?: ", re.MULTILINE)
_DESTINATION_RULE: Final = "s3://BUCKET/PREFIX/ without credentials, or the path of a directory"

log = logging.getLogger("heroctl.config")


class AlertArguments(NamedTuple):
    """The entries of `alerts=`: the channels of the configuration, and the program's functions."""

    channels: tuple[AlertChannel, ...] = ()
    functions: tuple[Callable[..., object], ...] = ()


def normalize_backup(block: Mapping[str, object]) -> dict[str, Any]:
    """Return a `backup` mapping as server.yaml would have it, or raise ConfigError."""
    tree: dict[str, Any] = _to_json(block, "backup")
    if tree.setdefault("enabled", True):
        tree.setdefault("continuous", {})
    storage = tree.get("storage")
    if isinstance(storage, list):
        tree["storage"] = [
            _expand_destination(entry, f"backup.storage[{index}]")
            for index, entry in enumerate(storage)
        ]
    elif storage is not None:
        tree["storage"] = _expand_destination(storage, "backup.storage")
    return tree


def parse_backup(block: Mapping[str, object], key_file: Path) -> Backup:
    """Return the block for a `backup` mapping and log its warnings, or raise ConfigError."""
    from .load import collect_config_warnings  # This import loads PyYAML.

    tree = normalize_backup(block)
    key_path = str(key_file.absolute())
    if tree.setdefault("encryption_key_file", key_path) not in (key_path, [key_path]):
        raise ConfigError("backup.encryption_key_file: pass the cluster key as key_file instead")
    config = _load_blocks({"backup": tree})
    if config.backup.test_restore.target is not None:
        raise ConfigError(
            "backup.test_restore.target: only a configuration file can define other clusters",
            hint="omit it, to restore into a temporary node on the same machine",
        )
    if config.backup.enabled and not config.backup.storage:
        raise ConfigError(
            f"backup.storage: has no destination; allowed: {_DESTINATION_RULE}",
            hint="to run without backups, omit backup",
        )
    refuse_url_as_path(config.backup.storage, "backup.storage")
    for warning in collect_config_warnings(config):
        log.warning("%s", warning)
    return replace(config.backup, encryption_key_file=(key_file,))


def normalize_alerts(alerts: object) -> list[Any]:
    """Return the entries of `alerts=` with each channel as JSON values, or raise ConfigError."""
    if alerts is None:
        return []
    if not isinstance(alerts, list | tuple):
        raise _build_type_error("alerts", alerts, "a list of channels and functions")
    return [
        _to_json(entry, f"alerts[{index}]") if isinstance(entry, Mapping) else entry
        for index, entry in enumerate(alerts)
    ]


def parse_alerts(alerts: object) -> AlertArguments:
    """Validate `alerts=`, and import the functions that it names. Raise ConfigError if invalid."""
    entries = normalize_alerts(alerts)
    functions = tuple(
        load_alert_function(entry, f"alerts[{index}]")
        for index, entry in enumerate(entries)
        if not isinstance(entry, dict)
    )
    positions = [index for index, entry in enumerate(entries) if isinstance(entry, dict)]
    return AlertArguments(_parse_channels(entries, positions) if positions else (), functions)


def _parse_channels(entries: Sequence[Any], positions: Sequence[int]) -> tuple[AlertChannel, ...]:
    """Validate the entries at `positions`. An error has the position in the whole list."""
    try:
        channels = _load_blocks({"alerts": [entries[index] for index in positions]}).alerts
    except ConfigError as error:
        message = re.sub(
            r"(?m)^alerts\[(\d+)\]",
            lambda match: f"alerts[{positions[int(match[1])]}]",
            error.message,
        )
        raise ConfigError(message) from None
    names = [channel.name for channel in channels]
    for index, name in enumerate(names):
        if name in names[:index]:  # They would share one delivery state.
            raise ConfigError(f"alerts[{positions[index]}].name: another channel has this name")
    return channels


def load_alert_function(entry: object, key: str) -> Callable[..., object]:
    """Return the function that `entry` is, or names as `module:attribute`, or raise ConfigError."""
    function = _import_reference(entry, key) if isinstance(entry, str) else entry
    if not callable(function):
        raise _build_type_error(key, function, "a channel's mapping, or a function")
    if not accepts_argument_count(function, 1, is_unwrapped=True):
        raise ConfigError(f"{key}: the function must take one argument, the message")
    return function


def _is_reference(text: str) -> bool:
    module, _, attribute = text.partition(":")
    return all(name.isidentifier() for name in (*module.split("."), attribute))


def _import_reference(reference: str, key: str) -> object:
    if not _is_reference(reference):
        raise ConfigError(
            f'{key}: this text is not of the form "module:attribute"',
            hint='for a URL, pass {"type": "webhook", "name": "NAME", "url": URL}',
        )
    module, _, attribute = reference.partition(":")
    try:
        return getattr(import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise ConfigError(f"{key}: cannot import the function: {error}") from error


def _load_blocks(tree: Mapping[str, Any]) -> Config:
    """Validate blocks, with errors that start with their key, because there is no file to name."""
    from .load import load_tree  # This import loads PyYAML.

    try:
        return load_tree(tree, _SOURCE)
    except ConfigError as error:
        raise ConfigError(_SOURCE_PREFIX.sub("", error.message)) from None


def _expand_destination(entry: object, key: str) -> object:
    """Return the mapping for a destination that is a URL or a path, and any other one as it is."""
    if not isinstance(entry, str):
        return entry
    error = ConfigError(f"{key}: is not a backup destination; allowed: {_DESTINATION_RULE}")
    entry = expand_own_home(entry)
    if Path(entry).parts[:1] == ("~",):
        raise error
    try:
        storage = parse_destination(entry)
    except UsageError:
        raise error from None
    if storage.type == "local":
        return {"type": "local", "path": str(storage.path)}
    return {"type": "s3", "bucket": storage.bucket, "prefix": storage.prefix, "offsite": True}


def _to_json(value: object, key: str, depth: int = 0) -> Any:
    """Copy `value` with only the types of JSON. A path object becomes an absolute path."""
    if depth > _DEPTH_MAX:
        raise ConfigError(f"{key}: is nested too deeply")
    if value is None or isinstance(value, bool | int | float):
        return value
    if isinstance(value, str):
        text = str.__str__(value)  # The validator accepts no subclass, such as an enumeration.
        return expand_own_home(text) if key.endswith((".path", "_file")) else text
    if isinstance(value, os.PathLike):
        return str(Path(expand_own_home(os.fsdecode(value))).absolute())
    if isinstance(value, list | tuple):
        return [_to_json(item, f"{key}[{index}]", depth + 1) for index, item in enumerate(value)]
    if not isinstance(value, Mapping):
        raise _build_type_error(key, value, "text, a number, a path, a list or a mapping")
    tree = HiddenDict()
    for name, item in value.items():
        if not isinstance(name, str):
            raise ConfigError(f"{key}: has a key of type {type(name).__name__}; allowed: text")
        item_key = f"{key}.{name}" if is_plain_word(name) else key
        tree[name] = _to_json(item, item_key, depth + 1)
    return tree


def _build_type_error(key: str, value: object, allowed: str) -> ConfigError:
    return ConfigError(f"{key}: has the type {get_plain_type(value).__name__}; allowed: {allowed}")
