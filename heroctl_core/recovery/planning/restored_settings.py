"""Decide what an archive's shared configuration means for the node that restores it.

Only an empty data directory takes it over, under the same cluster name and the node's own key. A
copy of production therefore never contacts production's members or destinations.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from ...base.json_text import diff_fields
from ...config.destinations import find_new_destinations, format_recover_command
from ...config.model import Config, Storage
from ...config.shared import SharedConfig, apply_shared_config, serialize_blocks
from ...errors import ConfigError
from ...state.extensions import SHARED_CONFIG
from ..facts import RestoreOptions
from .plan import RestorePlan

OUTDATED_SETTINGS: Final = (
    "the restored backup and alert settings may have been replaced since: review them with "
    "heroctl config show --shared, and change them with heroctl config share FILE"
)


@dataclass(frozen=True, slots=True)
class RestoredSettings:
    """What a restore must check and say because of the settings that the node will have.

    Attributes:
        members: The addresses of the old members whose destinations the node takes over. None of
            them may be running.
        destinations: The archive's destinations not in server.yaml. They may have later writes.
        warnings: The warning that backups will be off, if they will be.
        is_archived: Whether the node takes the archive's shared configuration.
    """

    members: tuple[str, ...] = ()
    destinations: tuple[Storage, ...] = ()
    warnings: tuple[str, ...] = ()
    is_archived: bool = False


def restores_shared_config(options: RestoreOptions) -> bool:
    """Return whether the options let an empty data directory take the archive's settings."""
    return not options.rehearsal and SHARED_CONFIG not in options.without


def plan_restored_settings(
    config: Config, source_cluster: str, archived: SharedConfig | None
) -> RestoredSettings:
    """Return the consequences of restoring an archive of `source_cluster` on a node with `config`.

    `archived` is None unless the data directory is empty and the node's key opens that row.
    Under the same cluster name, its destinations are also searched for a newer state.
    """
    members: list[str] = []
    destinations: list[Storage] = []
    is_archived = False
    if archived is not None and source_cluster == config.cluster.name:
        destinations = find_new_destinations(config.backup.storage, archived.backup.storage)
        if config.cluster.shared:
            is_archived = True
            members = [each for each in archived.members.values() if each != config.raft.advertised]
            with suppress(ConfigError):  # The node then runs with only its own settings.
                config = apply_shared_config(config, archived)
    warnings = warn_if_backups_are_off(config, source_cluster, archived)
    return RestoredSettings(tuple(members), tuple(destinations), warnings, is_archived)


def warn_if_settings_may_be_outdated(plan: RestorePlan, settings: RestoredSettings) -> RestorePlan:
    """Return the plan, with a warning if it takes the settings of a state that has a successor."""
    if not (settings.is_archived and plan._latest_warning):
        return plan
    return replace(plan, warnings=(*plan.warnings, OUTDATED_SETTINGS))


def describe_changed_settings(earlier: SharedConfig, newer: SharedConfig) -> list[str]:
    """Describe each backup or alert setting that differs, without showing a secret."""
    changed, visible = (
        diff_fields(
            serialize_blocks(earlier, with_secrets=with_secrets),
            serialize_blocks(newer, with_secrets=with_secrets),
        )
        for with_secrets in (True, False)
    )
    descriptions = dict.fromkeys(changed, "has another secret")
    for key, values in visible.items():
        old, new = ("unset" if value is None else json.dumps(value) for value in values)
        descriptions[key] = f"changed from {old} to {new}"
    return [f"{key} {description}" for key, description in descriptions.items()]


def warn_if_backups_are_off(
    config: Config, source_cluster: str, archived: SharedConfig | None = None
) -> tuple[str, ...]:
    """Return a warning with the remedy, unless the effective `config` has scheduled backups."""
    if config.backup.enabled:
        return ()
    if config._is_from_arguments:
        return ("backups will be off after this restore: pass backup= to open() or connect()",)
    remedy = "set backup.enabled and backup.storage in server.yaml"
    if config.cluster.shared:
        remedy += ", or for all nodes with heroctl config share FILE"
    if archived is not None and archived.backup.enabled and archived.backup.storage:
        remedy += (
            ". To replace the lost cluster that saved this snapshot, move server.yaml and "
            "the data directory's contents aside instead, and run: "
            f"{format_recover_command(archived.backup.storage[0])}"
        )
    elif source_cluster != config.cluster.name:
        remedy += (
            ". To replace the lost cluster that saved this snapshot, restore into an "
            "empty data directory with that cluster's server.yaml and key instead"
        )
    return (f"backups will be off after this restore: {remedy}",)
