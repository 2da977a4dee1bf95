"""The restore panel of the backups page: the chosen backup or time, and the commands to run."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from heroctl_core.base.clock import parse_rfc3339, rfc3339
from heroctl_core.base.formatting import shell_quote
from heroctl_core.errors import UsageError
from heroctl_core.responses.backups import DestinationJson

from .copies import BackupRow
from .formatting import format_exact_time, format_time, lowercase_first
from .previews import RestorePreview
from .restore_methods import RestoreMethod, build_disaster_method

# A relative time is not accepted, because it would select another state on each refresh.
_TIME: Final = re.compile(r"([0-9]{4}-[0-9]{2}-[0-9]{2}[ T][0-9]{2}(?::[0-9]{2}){1,2})(?:Z| UTC)?")


@dataclass(frozen=True, slots=True)
class RestorePanel:
    """The restore panel. `backup` is the name of the chosen backup, or empty for a time.

    `preview` is None without a quorum.
    """

    title: str
    backup: str
    preview: RestorePreview | None
    methods: tuple[RestoreMethod, ...]
    is_only_on_nodes: bool = False  # No destination has the chosen backup.


def parse_chosen_time(text: str, now_ms: int) -> int:
    """Return the last millisecond of the second that the user has entered, as `--at` does.

    Raises:
        UsageError: The text is not a time in UTC, or that second has not ended.
    """
    at_ms = None
    if match := _TIME.fullmatch(text):
        with suppress(ValueError):
            at_ms = parse_rfc3339(f"{match[1]}Z") + 999
    if at_ms is None or at_ms < 0:
        raise UsageError(f"This is not a valid time. Enter one such as {format_entry(now_ms)}.")
    if at_ms > now_ms:
        raise UsageError(f"This time is in the future. It is now {format_entry(now_ms)} UTC.")
    return at_ms


def format_entry(time_ms: int) -> str:
    """Format a time as the user enters it, such as `2027-01-09 14:05:00`."""
    return rfc3339(time_ms).replace("T", " ").removesuffix("Z")


def build_backup_panel(
    backup: BackupRow,
    preview: RestorePreview | None,
    destinations: Mapping[str, DestinationJson],
    node: str,
    now_ms: int,
) -> RestorePanel:
    """Build the restore panel for a backup, in a console that is connected to `node`.

    The commands name the backup, because its time would also select later writes of that second.
    They name no destination, so the node fetches a copy, and a finished upload changes no command.
    """
    label = lowercase_first(format_time(backup.created_at, now_ms)) + backup.time_suffix
    methods = [
        *_list_online_methods(backup.name),
        build_disaster_method(backup, destinations),
    ]
    is_only_on_nodes = all(copy.tone != "ok" for copy in backup.copies[1:])
    if is_only_on_nodes and backup.nodes and node not in backup.nodes:
        condition = "It works once a destination has this backup."
        methods[:-1] = [replace(each, text=f"{each.text} {condition}") for each in methods[:-1]]
        methods.append(_build_disk_method(backup, node))
    title = f"Restore the backup of {label}"
    return RestorePanel(title, backup.name, preview, tuple(methods), is_only_on_nodes)


def _build_disk_method(backup: BackupRow, node: str) -> RestoreMethod:
    holder = backup.nodes[0]
    file = shell_quote(f"local@{holder}/{backup.name}")
    return RestoreMethod(
        f"Restore from the disk of {holder}",
        f"Until a destination has this backup, {node} cannot fetch it.",
        f"heroctl snapshot restore --online {file}",
    )


def build_time_panel(
    at_ms: int, preview: RestorePreview | None, now_ms: int, *, is_in_range: bool
) -> RestorePanel:
    """Build the restore panel for a time. Only one that is known to be stored gets commands."""
    at = rfc3339(at_ms)
    is_stored = is_in_range or (preview is not None and preview.plan is not None)
    return RestorePanel(
        f"Restore the state of {lowercase_first(format_exact_time(at, now_ms))}",
        "",
        preview,
        _list_online_methods("--at", at) if is_stored else (),
    )


def _list_online_methods(*words: str) -> tuple[RestoreMethod, ...]:
    arguments = " ".join(map(shell_quote, words))
    return (
        RestoreMethod(
            "Preview the restore",
            "A dry run changes nothing.",
            f"heroctl snapshot restore --online --dry-run {arguments}",
        ),
        RestoreMethod(
            "Restore the running cluster",
            "The previous state is saved, so you can undo the restore.",
            f"heroctl snapshot restore --online {arguments}",
        ),
    )
