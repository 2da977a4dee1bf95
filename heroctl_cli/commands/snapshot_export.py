"""`heroctl snapshot export`: write a stored state to an ordinary archive."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click

from heroctl_core.base.clock import rfc3339
from heroctl_core.base.files.atomic import AtomicFile
from heroctl_core.base.formatting import format_size
from heroctl_core.errors import UsageError
from heroctl_core.limits import TRANSFER_TIMEOUT_S

from ..backups import archives, possible_loss, states
from ..cluster import connection
from ..local import this_machine
from ..terminal import output, progress
from ..terminal.sections import RestoreCommand


@click.command(
    "export", cls=RestoreCommand, help="Export a point in time from the backups to FILE."
)
@click.argument("file", type=click.Path(allow_dash=True))
@states.add_state_options
@click.option("--overwrite", is_flag=True, help="Replace an existing file.")
@this_machine.key_file_option
@progress.add_progress_option
@connection.add_connection_options
def export_snapshot(
    addr: str | None,
    file: str,
    selection: states.StateOptions,
    key_files: tuple[Path, ...],
    *,
    overwrite: bool,
) -> None:
    from heroctl_core.recovery.planning.plan_json import serialize_archive_origin
    from heroctl_core.recovery.source.downloads import copy_archive  # This import is slow.
    from heroctl_core.values.timeline_ids import format_timeline_id

    if [selection.latest, selection.at is not None, selection.before is not None].count(True) != 1:
        raise UsageError(
            "no single state was selected for export",
            hint="give one of --latest, --at TIME or --before REVISION",
        )
    if file == "-":
        raise UsageError("export does not write to stdout", hint="give the name of a file")
    archives.reject_path_in_data_directory(file)
    machine = states.resolve_backup_reader_settings(addr, key_files)
    request = states.build_recovery_request(selection, machine)
    connect = partial(connection.connect, addr, timeout_s=TRANSFER_TIMEOUT_S)
    with (
        AtomicFile(file, overwrite=overwrite) as target,
        states.provide_archive(request, machine, connect) as chosen,
    ):
        written = copy_archive(chosen.path, target)
    header = written.manifest.header
    result = {
        "file": file,
        "source": chosen.name,
        "timeline": format_timeline_id(header.cluster_id, *header.lineage[-1]),
        "revision": header.revision,
        "state_at": rfc3339(header.time_ms),
        "size_bytes": written.size_bytes,
        "sha256": written.sha256,
        "made_of": serialize_archive_origin(header),
    }
    summary = f"exported revision {header.revision} of {result['state_at']} to {file}"
    summary += f" ({format_size(written.size_bytes)})"
    if header.made_of is not None and (unreachable := header.made_of.behind_hole):
        summary += f"; after a gap, changes up to revision {unreachable} cannot be reached"
    possible_loss.print_result(result, text=lambda: output.print_line(summary))
