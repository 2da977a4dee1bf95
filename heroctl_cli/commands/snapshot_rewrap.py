"""`heroctl snapshot rewrap`: change the keys of archives in files or at destinations.

The work is done locally, with the keys in this machine's server.yaml, because a node that encrypts
backups with a public key may not have the key that decrypts them.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from heroctl_core.base.formatting import format_count, shell_quote
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.errors import (
    ArchiveError,
    Busy,
    HeroctlError,
    StorageDenied,
    StorageError,
    UsageError,
)
from heroctl_core.snapshot.archive import rewrap as rewrap_file

from ..backups import stored_names
from ..cluster import connection
from ..cluster.long_requests import wait_for_node
from ..local import this_machine
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.backup.inventory.catalog import Location
    from heroctl_core.backup.naming.names import ArchiveName
    from heroctl_core.backup.storage.base import BackupStorage


@click.command(
    "rewrap",
    help="Switch existing snapshots to the current cluster key. The first key file is the new key, "
    "and all key files are tried for decryption.",
)
@click.argument("file", type=click.Path(path_type=Path), required=False)
@click.option(
    "--dest", metavar="NAME|all", help="Rewrap all of this cluster's snapshots at a destination.",
    shell_complete=stored_names.complete_destination_name,
)  # fmt: skip
@this_machine.key_file_option
@progress.add_progress_option
@output.add_output_option
def rewrap_archives(file: Path | None, dest: str | None, key_files: tuple[Path, ...]) -> None:
    """Switch archives to the key in the first key file, trying all key files to decrypt."""
    if (file is None) == (dest is None):
        raise UsageError("give a FILE or --dest NAME")
    machine = this_machine.resolve_local_machine(None, key_files)
    key_ids = list(dict.fromkeys(wrapper.key_id for wrapper in machine.load_encryption_keys()))
    key = f"key {', '.join(key_ids)}"
    if file is not None:
        changed = _rekey_local_archive(machine, file)
        lines = [f"{file}: {'rewrapped' if changed else 'already encrypted'} for {key}"]
        result: dict[str, Any] = {"file": str(file), "changed": changed}
    else:
        renamed = _rekey_archives_at_destinations(machine, dest or "")
        lines = [
            f"{destination}: {format_count(len(names), 'archive')} rewrapped for {key}"
            for destination, names in renamed.items()
        ]
        result = {"rewrapped": renamed}
    output.print_result(
        {**result, "key_ids": key_ids}, text=lambda: output.print_line("\n".join(lines))
    )


def _rekey_local_archive(machine: this_machine.LocalMachine, file: Path) -> bool:
    from heroctl_core.backup.storage.directory import METADATA_DIR

    if (metadata_file := file.parent / METADATA_DIR / f"{file.name}.json").exists():
        raise UsageError(
            f"{file} belongs to a backup destination, which records its digest in {metadata_file}",
            hint="use the destination's name from backup.storage: heroctl snapshot rewrap --dest "
            "NAME",
        )
    progress.report_step(f"rewrap {file}")
    return rewrap_file(file, machine.load_keys(), machine.load_encryption_keys()) is not None


def _rekey_archives_at_destinations(
    machine: this_machine.LocalMachine, dest: str
) -> dict[str, dict[str, str]]:
    """Switch the archives at `dest` to the current cluster key.

    Return a mapping from old to new archive names for each destination. An archive that cannot be
    opened is reported and skipped, and an error is raised after all others have been processed.
    """
    from heroctl_core.backup.inventory.catalog import (  # This import is slow.
        filter_locations,
        open_locations,
    )

    from ..setup.buckets import find_node_buckets

    errors: list[ArchiveError | StorageDenied] = []
    if machine.config is None:
        raise UsageError(
            "no local server.yaml defines a backup destination",
            hint="set HEROCTL_CONFIG to the path of server.yaml",
        )
    _refuse_unless_confirmed(machine)
    config = find_node_buckets(machine.config, machine.data_dir)
    locations = filter_locations(open_locations(config), dest)
    renamed = {
        location.name: _rekey_archives_in_storage(location.snapshots, machine, errors)
        for location in locations
    }
    if any(renamed.values()):
        _request_archive_rescan()
    for location in locations:
        _warn_if_changes_need_old_key(
            location, machine, RetentionPolicy.from_config(machine.config.backup).changes_days
        )
    for error in errors:
        output.warn(error.message)
    if errors:
        message = (
            f"{format_count(len(errors), 'archive')} could not be rewrapped: {errors[0].message}"
        )
        raise type(errors[0])(message, hint=errors[0].hint)
    return renamed


def _refuse_unless_confirmed(machine: this_machine.LocalMachine) -> None:
    """Raise RecoveryError if the local node may be a copy of the cluster that owns the backups."""
    from heroctl_core.backup.runs.rehearsal import build_rehearsal_error, build_unconfirmed_error
    from heroctl_core.node.restores.declaration import is_rehearsal, is_stopped_node_confirmed

    if not os.access(machine.data_dir / "CURRENT", os.F_OK):
        return
    if is_rehearsal(machine.data_dir):
        raise build_rehearsal_error()
    try:
        is_confirmed = is_stopped_node_confirmed(machine.data_dir)
        first = "start the node and "
    except Busy:
        with connection.connect_to_local_node() as client:
            fencing = TypedApi(client).get_status()["fencing"]
        is_confirmed = fencing not in ("unconfirmed", "contested")
        first = ""
    if not is_confirmed:
        raise build_unconfirmed_error(
            f"if the old machines are permanently destroyed, {first}run: heroctl cluster resume "
            "--others-destroyed"
        )


def _identify_owner(machine: this_machine.LocalMachine) -> Callable[[ArchiveName], bool]:
    """Return a test for this cluster's snapshots. Without a node, only the name is known."""
    from heroctl_core.backup.naming.ownership import Owner
    from heroctl_core.node.offline.state import read_cluster_id

    if (cluster_id := read_cluster_id(machine.data_dir)) is None:
        return lambda snapshot: snapshot.cluster == machine.cluster_name
    return Owner(machine.cluster_name, cluster_id).owns


def _warn_if_changes_need_old_key(
    location: Location, machine: this_machine.LocalMachine, keep_days: int
) -> None:
    from heroctl_core.backup.inventory.former_keys import find_former_key_uses

    key_ids = [wrapper.key_id for wrapper in machine.load_encryption_keys()]
    if location.segments is None or not key_ids:
        return
    try:
        uses = find_former_key_uses(
            location.snapshots,
            location.segments,
            _identify_owner(machine),
            key_ids,
        )
    except StorageError as error:
        output.warn(f"stored changes may still need the former key: {error}")
        return
    for use in uses:
        output.warn(f"{location.name}: {use.describe(keep_days)}")


def _request_archive_rescan() -> None:
    """Ask the cluster to rescan its archives now instead of after the next backup."""
    try:
        with connection.connect(None) as client:
            warnings = wait_for_node(client, TypedApi.reconcile_backup_archives)["warnings"]
    except HeroctlError as error:
        warnings = [error.message]
    for warning in warnings:
        output.warn(
            f"the cluster will see the new archive names only after its next backup: {warning}"
        )


def _rekey_archives_in_storage(
    storage: BackupStorage,
    machine: this_machine.LocalMachine,
    errors: list[ArchiveError | StorageDenied],
) -> dict[str, str]:
    from heroctl_core.backup.naming.names import parse_archive_name
    from heroctl_core.backup.runs.run import rewrap_object

    renamed: dict[str, str] = {}
    parsed_objects = [(listed, parse_archive_name(listed.name)) for listed in storage.list()]
    named = [(o, a) for o, a in parsed_objects if a and a.cluster == machine.cluster_name]
    is_ours = _identify_owner(machine)
    archives = [listed for listed, parsed in named if is_ours(parsed)]
    if skipped := len(named) - len(archives):
        output.warn(
            f"{storage.name}: skipped {format_count(skipped, 'snapshot')} of another cluster "
            f"called {machine.cluster_name}; keep the old key if you need to restore that cluster"
        )
    total = sum(2 * listed.size_bytes for listed in archives)
    with progress.track_progress(f"rewrap at {storage.name}", total) as bar:
        for listed in archives:
            before = bar.done
            try:
                new = rewrap_object(
                    storage, listed.name, machine.load_keys(), machine.load_encryption_keys(), bar
                )
                renamed |= {listed.name: new} if new else {}
            except (ArchiveError, StorageDenied) as error:
                errors.append(error)
            # Count both the download and the upload, even if they were skipped.
            bar(2 * listed.size_bytes - (bar.done - before))
    if any(storage.head(name).version for name in [*renamed.values()][:1]):
        output.warn(
            f"{storage.name} keeps old object versions, which the old key can decrypt; to delete "
            f"them: heroctl snapshot prune --versions --yes --dest {shell_quote(storage.name)}"
        )
    return renamed
