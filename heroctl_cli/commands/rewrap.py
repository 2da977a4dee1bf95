"""`heroctl snapshot rewrap`: other keys for archives that exist, as files or at a destination.

The work is done on this machine, with the keys that its server.yaml names: the nodes may not have
the key that opens an archive, which is the point of recipients.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from heroctl_core.base.formatting import counted, in_command
from heroctl_core.client.http_client import path_of
from heroctl_core.config.retention_policy import Policy
from heroctl_core.errors import ArchiveError, HeroctlError, StorageDenied, StorageError, UsageError
from heroctl_core.snapshot.archive import rewrap as rewrap_file

from ..backups import stored_names
from ..cluster import connection, local
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.backup.catalog import Location
    from heroctl_core.backup.storage.base import Storage


@click.command("rewrap", help="Let the present key open FILE, in place of the old one.")
@click.argument("file", type=click.Path(path_type=Path), required=False)
@click.option(
    "--dest", metavar="NAME|all", help="All archives of this cluster at destinations.",
    shell_complete=stored_names.destinations,
)  # fmt: skip
@local.key_file_option
@progress.option
@output.output_option
def rewrap(file: Path | None, dest: str | None, key_files: tuple[Path, ...]) -> None:
    """The first key file encrypts, all decrypt: as everywhere."""
    if (file is None) == (dest is None):
        raise UsageError("give a FILE or --dest NAME")
    here = local.resolve(None, key_files)
    key_ids = list(dict.fromkeys(wrapper.key_id for wrapper in here.wrappers()))
    key = f"key {', '.join(key_ids)}"
    if file is not None:
        changed = _one(here, file)
        told = [f"{file}: {'opens' if changed else 'opened already'} with {key}"]
        result: dict[str, Any] = {"file": str(file), "changed": changed}
    else:
        renamed = _all(here, dest or "")
        told = [
            f"{place}: {counted(len(names), 'archive')} rewrapped for {key}"
            for place, names in renamed.items()
        ]
        result = {"rewrapped": renamed}
    output.emit({**result, "key_ids": key_ids}, text=lambda: output.line("\n".join(told)))


def _one(here: local.Here, file: Path) -> bool:
    from heroctl_core.backup.storage.directory import METADATA_DIR

    if (beside := file.parent / METADATA_DIR / f"{file.name}.json").exists():
        raise UsageError(
            f"{file} is at a destination: {beside} has its digest",
            hint="heroctl snapshot rewrap --dest NAME, as backup.storage calls it",
        )
    progress.step(f"rewrap {file}")
    return rewrap_file(file, here.keys(), here.wrappers()) is not None


def _all(here: local.Here, dest: str) -> dict[str, dict[str, str]]:
    """For each destination the old and the new name of every archive that got the keys. One that
    cannot be opened does not keep the others from it: it is told, and an error in the end."""
    from heroctl_core.backup.catalog import filter_locations, open_locations  # a slow import

    errors: list[ArchiveError | StorageDenied] = []
    if here.config is None:
        raise UsageError("no server.yaml names a destination", hint="name it in HEROCTL_CONFIG")
    locations = filter_locations(open_locations(here.config), dest)
    renamed = {each.name: _at(each.snapshots, here, errors) for each in locations}
    if any(renamed.values()):
        _tell_cluster()
    for location in locations:
        _warn_of_former_key(location, here, Policy.of(here.config.backup).changes_days)
    for error in errors:
        output.warn(error.message)
    if errors:
        message = f"{counted(len(errors), 'archive')} kept the old key: {errors[0].message}"
        raise type(errors[0])(message, hint=errors[0].hint)
    return renamed


def _warn_of_former_key(location: Location, here: local.Here, keep_days: int) -> None:
    from heroctl_core.backup.former_keys import find_former_key_use

    key_ids = [wrapper.key_id for wrapper in here.wrappers()]
    if location.segments is None or not key_ids:
        return
    try:
        use = find_former_key_use(
            location.snapshots, location.segments, lambda a: a.cluster == here.cluster, key_ids
        )
    except StorageError as error:
        output.warn(f"stored changes may still need the former key: {error}")
        return
    if use is not None:
        output.warn(f"{location.name}: {use.describe(keep_days)}")


def _tell_cluster() -> None:
    """Lets the cluster see the new names now; by itself it looks after each backup."""
    try:
        with connection.connect(None) as client:
            warnings = client.write("POST", path_of("backup", "archives"), {}).body["warnings"]
    except HeroctlError as error:
        warnings = [error.message]
    for warning in warnings:
        output.warn(f"the cluster sees the new names after its next backup: {warning}")


def _at(
    storage: Storage, here: local.Here, errors: list[ArchiveError | StorageDenied]
) -> dict[str, str]:
    from heroctl_core.backup.names import parse_name
    from heroctl_core.backup.run import rewrap_object

    renamed: dict[str, str] = {}
    named = [(listed, parse_name(listed.name)) for listed in storage.list()]
    found = [listed for listed, says in named if says and says.cluster == here.cluster]
    total = sum(2 * listed.size_bytes for listed in found)
    with progress.shown(f"rewrap at {storage.name}", total) as bar:
        for listed in found:
            before = bar.done
            try:
                new = rewrap_object(storage, listed.name, here.keys(), here.wrappers(), bar)
                renamed |= {listed.name: new} if new else {}
            except (ArchiveError, StorageDenied) as error:
                errors.append(error)
            bar(2 * listed.size_bytes - (bar.done - before))  # there and back, or neither
    if any(storage.head(name).version for name in [*renamed.values()][:1]):
        output.warn(
            f"{storage.name} keeps the former versions, which the old key opens; to delete them: "
            f"heroctl snapshot prune --versions --yes --dest {in_command(storage.name)}"
        )
    return renamed
