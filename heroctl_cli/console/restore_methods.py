"""The ways to restore a backup, each with the command to run."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from heroctl_core.base.formatting import shell_quote
from heroctl_core.responses.backups import DestinationJson

from .copies import BackupRow


@dataclass(frozen=True, slots=True)
class RestoreMethod:
    """One way to restore a backup, with an explanation and the command to run."""

    title: str
    text: str
    command: str


def build_disaster_method(
    backup: BackupRow, destinations: Mapping[str, DestinationJson]
) -> RestoreMethod:
    """Return the way to the latest state without any node, preferably from an offsite copy."""
    title = "Restore after losing every node"
    if not destinations:
        text = "Keep a copy of this file elsewhere. Run this where it and the cluster key are."
        return RestoreMethod(title, text, f"heroctl snapshot restore {shell_quote(backup.name)}")
    for destination in sorted(destinations.values(), key=lambda each: not each["offsite"]):
        if command := destination.get("recover_command"):
            text = (
                "Run this on one new machine. It asks for the kit and any access key, and restores "
                "the latest state."
            )
            if len(destinations) > 1:
                text += " If another destination is lost too, add --allow-older."
            return RestoreMethod(title, text, command)
    text = (
        "This restores the latest state on a machine that has server.yaml and the cluster key. "
        "For an embedded node, run heroctl recover URL --key-file KIT --data-dir DIR instead."
    )
    return RestoreMethod(title, text, "heroctl snapshot restore --latest")
