"""Print the results of deleting stored backups."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from heroctl_core.base.formatting import format_count, shell_quote
from heroctl_core.base.recorded_phrases import strip_location
from heroctl_core.errors import (
    StorageDenied,
)

from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.backups import (
        DeletionJson,
    )


def print_deleted_backup_counts(results: Mapping[str, DeletionJson]) -> None:
    for destination, response in results.items():
        output.print_line(
            f"{destination}: {format_count(len(response['deleted']), 'backup')} deleted"
        )
        if response["changes"]["deleted"]:
            segments = format_count(response["changes"]["deleted"], "change segment")
            output.print_line(f"{destination}: {segments} deleted")
        if response["keeps_versions"]:
            output.print_line(
                f"{destination} keeps old object versions, which use space; to delete them: "
                f"{_format_prune_versions_command(destination)}"
            )
        for name, reason in response["skipped"].items():
            output.print_line(
                f"{destination}: {name} was kept: {strip_location(destination, reason)}"
            )


def _format_prune_versions_command(destination: str) -> str:
    return f"heroctl snapshot prune --dest {shell_quote(destination)} --versions"


def report_deletion_warnings(results: Mapping[str, DeletionJson]) -> int:
    """Print the destinations' warnings, and return a nonzero exit code if there are any."""
    warnings = [response["warning"] for response in results.values() if response["warning"]]
    for warning in warnings:
        output.warn(warning)
    return StorageDenied.exit_code if warnings else 0
