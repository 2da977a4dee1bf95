"""Whether every voter can apply a command: one that cannot apply what is in the log stops. Pure.

A release that brings a command kind, or another body of one, raises `envelope.SCHEMA`; each node
says its own in its hello. So a cluster can run two releases side by side, and the newer one's
commands are refused until its last voter runs it. The same holds for extensions, which each node
names in its hello.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from ...errors import FileFault, NotApplied
from ...state import envelope
from ...state.extensions import PREFIX
from ..datadir.directory import DataFolder
from .membership import Configuration

Extensions = Mapping[str, int]  # name → version
_MARK: Final = "capabilities"
Schemas = dict[str, int]  # member id → the newest command schema that it applies
Registered = dict[str, dict[str, int]]  # member id → name → version


def refusal_of(
    command: bytes,
    configuration: Configuration,
    schemas: Mapping[str, int],
    extensions: Mapping[str, Extensions],
) -> NotApplied | None:
    """Why an encoded command must wait; None when all voters know it. `schemas` has the newest
    schema of each member that was met, `extensions` what it has registered, this node included."""
    if envelope.is_known_to_all(command):
        return None
    refusal = _older_release(command, configuration, schemas)
    if refusal is None and (called := envelope.extension_of(command)) is not None:
        return _without_extension(*called, configuration, extensions)
    for kind, version in envelope.restored_versions(command).items():
        name = kind.removeprefix(PREFIX)
        # Who has not registered the extension keeps its rows as they are.
        having = {m: s for m, s in configuration.members.items() if name in extensions.get(m, {})}
        refusal = refusal or _without_extension(name, version, Configuration(having), extensions)
    return refusal


def _older_release(
    command: bytes, configuration: Configuration, schemas: Mapping[str, int]
) -> NotApplied | None:
    needed, oldest = envelope.schema_of(command), envelope.OLDEST_SCHEMA
    if needed <= oldest:
        return None
    for member_id, spec in sorted(configuration.members.items()):
        known = schemas.get(member_id, oldest)  # who was not met may know no more
        if spec.voter and known < needed:
            met = "knows" if member_id in schemas else "was not met yet and may know only"
            return NotApplied(
                f"this write needs command schema {needed}, node {spec.name} {met} schema {known}",
                hint=f"upgrade node {spec.name}, or remove it from the cluster; then try again",
            )
    return None


def _without_extension(
    name: str, version: int, configuration: Configuration, extensions: Mapping[str, Extensions]
) -> NotApplied | None:
    for member_id, spec in sorted(configuration.members.items()):
        known = extensions.get(member_id, {}).get(name, 0)
        if spec.voter and known < version:
            met = f"has version {known}" if known else "has not registered it"
            met = met if member_id in extensions else "was not met yet"
            return NotApplied(
                f"this write needs extension {name} version {version}, node {spec.name} {met}",
                hint=f"start node {spec.name} with that extension, or remove it from the cluster; "
                "then try again",
            )
    return None


def recall(folder: DataFolder, schemas: Schemas, extensions: Registered) -> None:
    """Adds what is not known yet of a member, for a node that was just opened."""
    known = folder.mark(_MARK) or {"members": {}}
    for member_id, (schema, versions) in known["members"].items():
        schemas.setdefault(member_id, schema)
        extensions.setdefault(member_id, versions)


def keep(
    folder: DataFolder, others: Iterable[str], schemas: Schemas, extensions: Registered
) -> None:
    """Writes down that of `others` when it has changed. A full disk is no reason to stop: the next
    call tries again."""
    members = {m: [schemas[m], extensions.get(m, {})] for m in sorted(others) if m in schemas}
    known = folder.mark(_MARK)
    if members != (known["members"] if known else {}):
        with suppress(FileFault):
            folder.set_mark(_MARK, {"members": members})
