"""`heroctl snapshot`: save, inspect, verify and restore snapshots.

`verify` always reads every record, because a quick check could be mistaken for a full one.
`inspect` shows only an archive's metadata.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from heroctl_core.base.formatting import format_size
from heroctl_core.errors import UsageError
from heroctl_core.snapshot.archive import open_archive, outline

from ..backups import archives, restores, saves, stored_commands, stored_names
from ..cluster import connection, local
from ..terminal import output, progress
from .diff import diff
from .export import export
from .restore import restore, undo_restore
from .restore_object import restore_object
from .rewrap import rewrap


@click.command("save", help="Save a snapshot of the cluster's state to FILE. Use - for stdout.")
@click.argument("file", type=click.Path(allow_dash=True))
@click.option("--upload", is_flag=True, help="Also upload the snapshot to all backup destinations.")
@click.option("--overwrite", is_flag=True, help="Replace an existing file.")
@local.unencrypted_option
@local.data_dir_option
@local.key_file_option
@click.option(
    "--include-uncommitted",
    is_flag=True,
    help="When saving offline, include log entries that are not known to be committed.",
)
@progress.option
@connection.online
def _save_snapshot(
    addr: str | None,
    file: str,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    *,
    upload: bool,
    overwrite: bool,
    unencrypted: bool,
    include_uncommitted: bool,
) -> None:
    started = time.monotonic()
    if file == "-" and sys.stdout.isatty():
        raise UsageError("stdout is a terminal", hint="give a FILE, or redirect the output")
    summary = saves.save(
        addr,
        file,
        data_dir,
        key_files,
        overwrite=overwrite,
        unencrypted=unencrypted,
        upload=upload,
        include_uncommitted=include_uncommitted,
    )
    _print_save_result(file, summary, time.monotonic() - started)
    if upload:
        saves.check_run(summary)


def _print_save_result(file: str, summary: Mapping[str, Any], duration_s: float) -> None:
    result = {"file": file, **summary, "duration_s": round(duration_s, 3)}
    if file == "-":  # Stdout carries the archive.
        output.say(f"snapshot saved: {format_size(summary['size_bytes'])}")
        return

    def print_text() -> None:
        output.line(f"snapshot saved: {format_size(summary['size_bytes'])}")
        output.line(f"included: {restores.included(summary['counts'])}")
        output.line(f"duration: {duration_s:.1f}s")
        if summary.get("copies"):
            saves.tell_copies(summary["copies"])

    output.emit(result, text=print_text)


@click.command("inspect", help=f"Show an archive's metadata. No key is needed. {archives.FILE}")
@click.argument("file", type=stored_names.File(allow_dash=True))
@local.key_file_option
@progress.option
@output.output_option
def _inspect_archive(file: str, key_files: tuple[Path, ...]) -> None:
    with archives.as_file(file) as archive:
        archive_outline = outline(archive)
    keys = local.readable_keys(key_files) if archive_outline.key_ids else []
    metadata = archives.shown(archive_outline, keys)
    output.emit(metadata, text=lambda: archives.tell(metadata))


@click.command(
    "verify",
    help="Verify the integrity of an entire archive. Checks every checksum, authentication tag, "
    f"record and count. {archives.FILE}",
)
@click.argument("file", type=stored_names.File(allow_dash=True))
@local.key_file_option
@local.unencrypted_option
@progress.option
@output.output_option
def _verify_archive(file: str, key_files: tuple[Path, ...], *, unencrypted: bool) -> None:
    keys = local.resolve(None, key_files).keys()
    with (
        archives.as_file(file) as path,
        open_archive(path, keys, allow_unencrypted=unencrypted) as archive,
    ):
        archive.verify()
        metadata = archives.shown(archive.outline, keys)

    def print_text() -> None:
        counts, name = metadata["sections"].values(), "stdin" if file == "-" else file
        output.line(f"{name}: ok, {sum(counts)} records in {len(counts)} sections")

    output.emit({**metadata, "verified": True}, text=print_text)


command = click.Group(
    "snapshot",
    help="Save, inspect, verify and restore snapshots.",
    commands=[
        *(
            _save_snapshot,
            _inspect_archive,
            _verify_archive,
            diff,
            export,
            rewrap,
            restore,
            restore_object,
            undo_restore,
        ),
        *(stored_commands.list_, stored_commands.prune, stored_commands.delete),
    ],
)
