"""`heroctl backup run`: run a backup now, and wait until it is uploaded."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from heroctl_core.client.blocking import backup_procedures as procedures
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import (
    Interrupted,
)

from ..backups.saves import check_backup_is_complete, print_backup_copies, wait_for_backup_run
from ..cluster import connection
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.responses.backups import (
        BackupRunJson,
    )


@click.command("run", help="Run a backup now and wait until it is uploaded.")
@click.option(
    "--accept-older",
    is_flag=True,
    help="Keep the cluster's state, and give up every other history in the backups: writes that a "
    "rollback lost or a restore missed, other timelines, and an earlier cluster. Retention may "
    "then delete them. This can take effect even if the run fails.",
)
@progress.add_progress_option
@connection.add_connection_options
def run_backup(addr: str | None, *, accept_older: bool) -> None:
    with connection.connect(addr) as client:
        try:
            started = procedures.request_backup_run(
                TypedApi(client), accept_older=accept_older, notify=output.print_notice
            )
            backup_run = wait_for_backup_run(client, started["name"])
        except KeyboardInterrupt as interrupt:
            hint = "a backup that has already started will continue: see heroctl backup status"
            raise Interrupted("interrupted", hint=hint) from interrupt
    output.print_result(backup_run, text=lambda: _print_backup_run(backup_run))
    check_backup_is_complete(backup_run, backup_run)


def _print_backup_run(backup_run: BackupRunJson) -> None:
    output.print_line(f"backup saved: {backup_run['archive']}")
    print_backup_copies(backup_run["copies"])
