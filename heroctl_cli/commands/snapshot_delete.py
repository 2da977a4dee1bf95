"""`heroctl snapshot delete`: delete one stored backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from heroctl_core.errors import (
    PartialCopy,
)

from ..backups import stored_names
from ..backups.deletions import print_deleted_backup_counts, report_deletion_warnings
from ..backups.destination_option import dest_option, select_destination
from ..cluster import connection
from ..cluster.long_requests import wait_for_node
from ..terminal import output

if TYPE_CHECKING:
    pass


@click.command(
    "delete",
    help="Delete the backup NAME from one or all destinations. Exits with code 10 if a copy "
    "remains, for example on another node.",
)
@click.argument("name", shell_complete=stored_names.complete_backup_name)
@dest_option
@click.option("--newest", is_flag=True, help="Allow deleting the newest verified backup.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@connection.add_connection_options
def delete_backup(addr: str | None, name: str, dest: str, *, newest: bool, yes: bool) -> int:
    target = "all destinations" if dest == "all" else dest
    output.confirm(f"delete backup {name} from {target}?", yes=yes)
    with connection.connect(addr) as client:
        results = wait_for_node(
            client,
            lambda api: api.delete_backup_archive(name, select_destination(dest), newest=newest),
        )
    output.print_result(results, text=lambda: print_deleted_backup_counts(results))
    was_skipped = any(response["skipped"] for response in results.values())
    return report_deletion_warnings(results) or (PartialCopy.exit_code if was_skipped else 0)
