"""`heroctl backup verify`: read and check everything that a restore may need."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.base.formatting import format_count
from heroctl_core.errors import ArchiveError, StorageError, WrongKey

from ..backups import url_source
from ..backups.destination_option import dest_option
from ..backups.repository import fetch_from_node, open_repository
from ..cluster import connection
from ..local import this_machine
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.responses.backups import (
        VerifiedDestinationJson,
    )


_MAX_PROBLEMS_SHOWN: Final = 20  # This limit applies per destination.
_EXIT_CODES: Final = {  # The first of these kinds that occurs determines the exit code.
    "damaged": ArchiveError.exit_code,
    "gap": ArchiveError.exit_code,
    "key": WrongKey.exit_code,
    "unreadable": StorageError.exit_code,
}


@click.command(
    "verify",
    help="Verify every stored backup object and check for gaps. Exits with code 7 for damage or a "
    "gap, 8 if no key matches, and 10 if a read fails. It can miss a deleted older snapshot, "
    f"which heroctl snapshot list shows as missing. {url_source.URL_HELP} Without a running "
    "cluster, it can miss the loss of the oldest or newest changes, so compare the timelines of "
    "your destinations.",
)
@dest_option
@this_machine.key_file_option
@url_source.add_url_source
@progress.add_progress_option
@connection.add_connection_options
def verify_backups(
    addr: str | None, dest: str, key_files: tuple[Path, ...], source: url_source.UrlSource | None
) -> int:
    """Verify the stored backups.

    Exit with code 7 for damage or a gap, 8 for a missing key, and 10 if a read failed.
    """
    if (repository := open_repository(addr, key_files, source, needs_key=True)) is not None:
        from ..backups.reporter import TerminalReporter

        report = repository.verify(dest, TerminalReporter()).to_json()
    else:
        report = fetch_from_node(addr, lambda api: api.verify_backup(dest))
    for warning in report["warnings"]:
        output.warn(warning)
    output.print_result(
        report, text=lambda: _print_backup_verification_results(report["destinations"])
    )
    kinds = {
        problem["kind"]
        for destination in report["destinations"]
        for problem in destination["problems"]
    }
    return next((code for kind, code in _EXIT_CODES.items() if kind in kinds), int(bool(kinds)))


def _print_backup_verification_results(destinations: Sequence[VerifiedDestinationJson]) -> None:
    for destination in destinations:
        problems = destination["problems"]
        result = format_count(len(problems), "problem") if problems else "ok"
        if problems and all(problem["kind"] in ("key", "unreadable") for problem in problems):
            result += ", so not everything was verified"
        snapshots = format_count(destination["snapshots"], "snapshot")
        reach = (
            "" if destination["revision"] is None else f", up to revision {destination['revision']}"
        )
        changes = " and later changes" if destination["segments"] else ""
        output.print_line(f"{destination['name']}: {result}; intact: {snapshots}{changes}{reach}")
        for problem in problems[:_MAX_PROBLEMS_SHOWN]:
            name = problem["name"]
            text = problem["text"]
            subject = "" if name is None or name in text else f"{name}: "
            output.print_line(f"  {problem['kind']}: {subject}{text}")
        if len(problems) > _MAX_PROBLEMS_SHOWN:
            output.print_line(
                f"  and {len(problems) - _MAX_PROBLEMS_SHOWN} more; -o json lists all"
            )
