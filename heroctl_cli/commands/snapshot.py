"""`heroctl snapshot`: save, look into, verify and restore the cluster's state.

`verify` always reads every record. A quick check would be taken for the whole one, and `inspect` is
there for who wants only what an archive says of itself.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from heroctl_core.base.formatting import size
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


@click.command("save", help="Save the cluster's state to FILE; - is stdout.")
@click.argument("file", type=click.Path(allow_dash=True))
@click.option("--upload", is_flag=True, help="Store it at all destinations, too, as a backup.")
@click.option("--overwrite", is_flag=True, help="Replace an existing file.")
@local.unencrypted_option
@local.data_dir_option
@local.key_file_option
@click.option(
    "--include-uncommitted",
    is_flag=True,
    help="Offline: also take entries of the log that no quorum has confirmed.",
)
@progress.option
@connection.online
def _save(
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
        raise UsageError("stdout is a terminal", hint="give a FILE, or a pipe behind it")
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
    _tell(file, summary, time.monotonic() - started)
    if upload:
        saves.check_run(summary)


def _tell(file: str, summary: Mapping[str, Any], duration_s: float) -> None:
    result = {"file": file, **summary, "duration_s": round(duration_s, 3)}
    if file == "-":  # stdout has the archive
        output.say(f"snapshot saved: {size(summary['size_bytes'])}")
        return

    def text() -> None:
        output.line(f"snapshot saved: {size(summary['size_bytes'])}")
        output.line(f"included: {restores.included(summary['counts'])}")
        output.line(f"duration: {duration_s:.1f}s")
        if summary.get("copies"):
            saves.tell_copies(summary["copies"])

    output.emit(result, text=text)


@click.command("inspect", help=f"What FILE says about itself; needs no key. {archives.FILE}")
@click.argument("file", type=stored_names.File(allow_dash=True))
@local.key_file_option
@progress.option
@output.output_option
def _inspect(file: str, key_files: tuple[Path, ...]) -> None:
    with archives.as_file(file) as archive:
        seen = outline(archive)
    keys = local.readable_keys(key_files) if seen.key_ids else []
    found = archives.shown(seen, keys)
    output.emit(found, text=lambda: archives.tell(found))


@click.command("verify", help=f"Read all of FILE: every sum, tag, record, count. {archives.FILE}")
@click.argument("file", type=stored_names.File(allow_dash=True))
@local.key_file_option
@local.unencrypted_option
@progress.option
@output.output_option
def _verify(file: str, key_files: tuple[Path, ...], *, unencrypted: bool) -> None:
    keys = local.resolve(None, key_files).keys()
    with (
        archives.as_file(file) as path,
        open_archive(path, keys, allow_unencrypted=unencrypted) as archive,
    ):
        archive.verify()
        found = archives.shown(archive.outline, keys)

    def text() -> None:
        counts, name = found["sections"].values(), "stdin" if file == "-" else file
        output.line(f"{name}: ok, {sum(counts)} records in {len(counts)} sections")

    output.emit({**found, "verified": True}, text=text)


command = click.Group(
    "snapshot",
    help="Save, look into, verify and restore the cluster's state.",
    commands=[
        *(_save, _inspect, _verify, diff, export, rewrap, restore, restore_object, undo_restore),
        *(stored_commands.list_, stored_commands.prune, stored_commands.delete),
    ],
)
