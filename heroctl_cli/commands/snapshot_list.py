"""`heroctl snapshot list`: list the stored backups, with or without a running node."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.base.formatting import format_size
from heroctl_core.errors import (
    StorageError,
    Unreachable,
    UsageError,
)

from ..backups import states, url_source
from ..backups.destination_option import dest_option, select_destination
from ..backups.status_report import NO_BACKUPS
from ..cluster import connection
from ..cluster.long_requests import wait_for_node
from ..local import this_machine
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.config.model import Config
    from heroctl_core.responses.backups import (
        ArchiveListJson,
    )


@click.command(
    "list",
    help=f"List stored backups, newest first. {url_source.URL_HELP} Exits with code 10 if a "
    "destination does not respond.",
)
@dest_option
@this_machine.key_file_option
@url_source.add_url_source
@connection.add_connection_options
def list_backups(
    addr: str | None, dest: str, key_files: tuple[Path, ...], source: url_source.UrlSource | None
) -> int:
    """List stored backups. Exit with code 10 if a destination did not respond."""
    if source is not None:
        url_source.read_keys(key_files)  # A listing needs no key, but a bad kit should show now.
        listing = _list_without_node(source.build_config(key_files, only_lists=True), "all")
    elif key_files:
        raise UsageError("--key-file needs a URL", hint="omit it: a listing needs no key")
    else:
        listing = _list_through_node(addr, dest)
    for warning in listing["warnings"]:
        output.warn(warning)
    rows = [
        [item["name"], item["created_at"], format_size(item["size_bytes"]), item["copies"]]
        for item in listing["items"]
    ]
    columns = ["NAME", "CREATED", "SIZE", "COPIES"]
    is_complete = not listing["warnings"]
    empty_message = NO_BACKUPS if is_complete else "no backups at the destinations that responded"
    output.print_result(
        listing["items"],
        text=lambda: output.print_table(columns, rows, empty_message=empty_message),
    )
    return 0 if is_complete else StorageError.exit_code


def _list_through_node(addr: str | None, dest: str) -> ArchiveListJson:
    """Ask a node for the listing, or read the local node's destinations if none is reachable."""
    try:
        with connection.connect(addr) as client:
            return wait_for_node(
                client, lambda api: api.list_backup_archives(select_destination(dest))
            )
    except Unreachable:
        machine = states.resolve_backup_reader_settings(addr, ())
        if machine.config is None:
            raise
    from ..setup.buckets import find_node_buckets  # This import is slow.

    origin = "of the embedded node" if machine.is_embedded else "in server.yaml"
    output.print_notice(f"no node is reachable: reading the destinations {origin} directly")
    return _list_without_node(find_node_buckets(machine.config, machine.data_dir), dest)


def _list_without_node(config: Config, dest: str) -> ArchiveListJson:
    """List the snapshots with the configured cluster name, among which a restore would choose."""
    from heroctl_core.backup.inventory.catalog import filter_locations, open_locations
    from heroctl_core.node.backups.destinations import list_archives

    locations = filter_locations(open_locations(config), dest)
    listing = list_archives([location.snapshots for location in locations], output.print_notice)
    own = [each for each in listing.archives if each.parsed.cluster == config.cluster.name]
    if listing.archives and not own:  # The name may be missing from a rewritten server.yaml.
        output.print_notice(f"cluster {config.cluster.name} has no snapshots; these are of others")
    return replace(listing, archives=own or listing.archives).to_json()
