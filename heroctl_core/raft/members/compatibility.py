"""Check that every voter can apply a command before it enters the log.

A node stops if it cannot apply a log entry. A release that adds or changes a command therefore
raises `envelope.SCHEMA`, and each node announces its schema in its hello. A cluster can then run
two releases side by side, and newer commands are rejected until every voter is upgraded.
Extensions, which each node also lists in its hello, are handled the same way.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from ...errors import FileFault, NotApplied
from ...state import envelope
from ...state.extensions import PREFIX
from ..datadir.directory import DataDirectory
from .membership import Configuration

Extensions = Mapping[str, int]  # name → version
_MARKER: Final = "capabilities"
Schemas = dict[str, int]  # member id → newest supported command schema
Registered = dict[str, dict[str, int]]  # member id → name → version


def find_compatibility_error(
    command: bytes,
    configuration: Configuration,
    schemas: Mapping[str, int],
    extensions: Mapping[str, Extensions],
) -> NotApplied | None:
    """Return an error if some voter does not support `command`, or None.

    `schemas` and `extensions` hold the capabilities of each known member, including this node.
    """
    if envelope.is_known_to_all_releases(command):
        return None
    refusal = _find_schema_error(command, configuration, schemas)
    if refusal is None and (extension := envelope.read_called_extension(command)) is not None:
        return _find_extension_error(*extension, configuration, extensions)
    for kind, version in envelope.read_restored_extension_versions(command).items():
        name = kind.removeprefix(PREFIX)
        # A node that has not registered the extension keeps its rows unchanged.
        registered = {
            m: s for m, s in configuration.members.items() if name in extensions.get(m, {})
        }
        refusal = refusal or _find_extension_error(
            name, version, Configuration(registered), extensions
        )
    return refusal


def _find_schema_error(
    command: bytes, configuration: Configuration, schemas: Mapping[str, int]
) -> NotApplied | None:
    needed, oldest = envelope.required_schema(command), envelope.OLDEST_SCHEMA
    if needed <= oldest:
        return None
    for member_id, spec in sorted(configuration.members.items()):
        known = schemas.get(member_id, oldest)  # Assume the oldest schema for an unknown member.
        if spec.voter and known < needed:
            status = (
                "supports only"
                if member_id in schemas
                else "has not been contacted yet and may support only"
            )
            return NotApplied(
                f"this write needs command schema {needed}, but node {spec.name} {status} schema "
                f"{known}",
                hint=f"upgrade node {spec.name}, or remove it from the cluster; then try again",
            )
    return None


def _find_extension_error(
    name: str, version: int, configuration: Configuration, extensions: Mapping[str, Extensions]
) -> NotApplied | None:
    for member_id, spec in sorted(configuration.members.items()):
        known = extensions.get(member_id, {}).get(name, 0)
        if spec.voter and known < version:
            status = f"has version {known}" if known else "has not registered it"
            status = status if member_id in extensions else "has not been contacted yet"
            return NotApplied(
                f"this write needs extension {name} version {version}, but node {spec.name} "
                f"{status}",
                hint=f"start node {spec.name} with that extension, or remove it from the cluster; "
                "then try again",
            )
    return None


def load_member_capabilities(
    directory: DataDirectory, schemas: Schemas, extensions: Registered
) -> None:
    """Fill in missing member capabilities from disk after a node is opened."""
    known = directory.read_marker(_MARKER) or {"members": {}}
    for member_id, (schema, versions) in known["members"].items():
        schemas.setdefault(member_id, schema)
        extensions.setdefault(member_id, versions)


def save_member_capabilities(
    directory: DataDirectory, others: Iterable[str], schemas: Schemas, extensions: Registered
) -> None:
    """Save the capabilities of `others` if they have changed.

    A full disk does not stop the node; the next call tries again.
    """
    members = {m: [schemas[m], extensions.get(m, {})] for m in sorted(others) if m in schemas}
    known = directory.read_marker(_MARKER)
    if members != (known["members"] if known else {}):
        with suppress(FileFault):
            directory.write_marker(_MARKER, {"members": members})
