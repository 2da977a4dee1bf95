"""`heroctl backup schedule`: show the schedule and its next runs."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from heroctl_core.client.typed_api import TypedApi

from ..backups import status_report
from ..cluster import connection
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.backups import (
        ScheduleJson,
    )


@click.command("schedule", help="Show the backup schedule and the next run times.")
@connection.add_connection_options
def show_schedule(addr: str | None) -> None:
    with connection.connect(addr) as client:
        response = TypedApi(client).get_backup_schedule()
        status_report.warn_about_holds(TypedApi(client).get_status())
    if not response["enabled"]:
        output.warn("backup.enabled is false on this node: no backups run while it is the leader")
    output.print_result(response, text=lambda: _print_backup_schedule(response))


def _print_backup_schedule(response: ScheduleJson) -> None:
    output.print_line("\n".join([response["words"], *response["next_at"]]))
    if next_test_at := response["next_test_at"]:
        output.print_line(f"next restore test: {next_test_at}")
