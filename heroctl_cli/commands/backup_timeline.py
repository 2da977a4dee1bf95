"""`heroctl backup timeline`: show the points in time that can be restored."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from heroctl_core.errors import StorageError

from ..backups import url_source
from ..backups.destination_option import dest_option
from ..backups.repository import fetch_from_node, open_repository
from ..cluster import connection
from ..local import this_machine
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.backups import (
        RangeJson,
        TimelineReportJson,
    )


@click.command(
    "timeline",
    help="Show which times and revisions can be restored. Exits with code 10 if something is "
    f"unreadable or known to be damaged, but not for a missing key. {url_source.URL_HELP} If "
    "the recorded access key, region or proxy fails, your shell's AWS settings are tried at the "
    "same endpoint. If the store has moved, pass --endpoint.",
)
@dest_option
@this_machine.key_file_option
@url_source.add_url_source
@connection.add_connection_options
def show_timelines(
    addr: str | None, dest: str, key_files: tuple[Path, ...], source: url_source.UrlSource | None
) -> int:
    """Show the restorable times of each timeline (one branch of the cluster's history).

    Exit with code 10 if the report is incomplete.
    """
    if (repository := open_repository(addr, key_files, source, needs_key=False)) is not None:
        from ..backups.reporter import TerminalReporter

        report = repository.describe_timelines(dest, TerminalReporter()).to_json()
    else:
        report = fetch_from_node(addr, lambda api: api.get_backup_timeline(dest))
    for warning in report["warnings"]:
        output.warn(warning)
    output.print_result(report, text=lambda: _print_restorable_ranges(report))
    return StorageError.exit_code if report["warnings"] else 0


def _print_restorable_ranges(report: TimelineReportJson) -> None:
    if not report["timelines"]:
        output.print_line("no backup was found")
    for number, entry in enumerate(report["timelines"]):
        if number:
            output.print_line()
        output.print_line(f"timeline {entry['id']} ({entry['state']})")
        if entry["ranges"]:
            columns = ["FROM", "TO", "REVISIONS", "SNAPSHOTS", "KEYS"]
            output.print_table(
                columns,
                [_format_restorable_range_row(time_range) for time_range in entry["ranges"]],
            )
        for gap in entry["gaps"]:
            output.print_line(f"gap: {gap['text']}")
    if report["missing_keys"]:
        output.print_line(f"missing keys: {_format_alternative_key_ids(report['missing_keys'])}")
    if report["conflict"]:
        output.print_line(f"conflict: {report['conflict']}")


def _format_restorable_range_row(time_range: RangeJson) -> list[Any]:
    revisions = "-".join(
        dict.fromkeys([str(time_range["first_revision"]), str(time_range["last_revision"])])
    )
    times = time_range["first_at"], time_range["last_at"] or "unknown"
    return [
        *times,
        revisions,
        time_range["snapshots"],
        _format_alternative_key_ids(time_range["keys"]) or None,
    ]


def _format_alternative_key_ids(groups: Iterable[Sequence[str]]) -> str:
    return ", ".join(" or ".join(group) for group in groups)
