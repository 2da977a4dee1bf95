"""`heroctl backup status`: show whether the backups are good."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import (
    HeroctlError,
    PartialCopy,
)
from heroctl_core.services.backup_records.backup_failures import list_backup_failures
from heroctl_core.services.backup_records.backup_results import iter_status_warnings

from ..backups import status_report
from ..cluster import connection
from ..terminal import output

if TYPE_CHECKING:
    pass


@click.command(
    "status",
    help="Check that backups work, and show each snapshot's copies. Exits with code 1 if backups "
    "are off, on hold, overdue or failing, or if the node has no quorum. Otherwise exits with code "
    "10 if the newest snapshot does not meet the 3-2-1 rule: 3 copies on 2 different media, with 1 "
    "copy offsite. With a single destination, a monitoring script should therefore accept 10.",
)
@connection.add_connection_options
def show_backup_status(addr: str | None) -> int:
    """Show the backup status. Exit with code 1 for a failure, or 10 for too few copies."""
    with connection.connect(addr) as client:
        report = TypedApi(client).get_backup_status()
        status = TypedApi(client).get_status()
    if "failures" not in report:  # The node runs the previous release.
        report["failures"] = list_backup_failures(report, status)
    failures = report["failures"]
    if output.get_settings().output_format == "table":
        status_report.print_summary(report, status)
    for text in [*iter_status_warnings(report)][bool(failures) :]:  # The first is the error.
        output.warn(text)
    output.print_result(report, text=lambda: status_report.print_details(report, status))
    if failures:
        raise HeroctlError(failures[0]["text"], hint=failures[0]["action"])
    return 0 if report["holds"] else PartialCopy.exit_code
