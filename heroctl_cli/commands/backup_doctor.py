"""`heroctl backup doctor`: check the backup setup, on a node or from server.yaml."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import Unreachable
from heroctl_core.limits import TRANSFER_TIMEOUT_S

from ..cluster import connection
from ..local import this_machine
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.backups import DiagnosisJson


@click.command(
    "doctor",
    help="Check the cluster keys, destinations, disk and schedule. Writes and deletes a 1 MiB "
    "object at each destination. With automatic recovery, it replays the latest backup, which "
    "needs memory for a second copy of the state. Exits with code 1 if a check fails.",
)
@click.option(
    "--config",
    "path",
    type=click.Path(path_type=Path),
    help="Check this server.yaml locally, without contacting a node.",
)
@connection.add_connection_options
def diagnose_backups(addr: str | None, path: Path | None) -> int:
    """Diagnose the backup setup. Exit with code 1 if a check fails, but not for warnings."""
    findings = _run_backup_setup_checks(addr, path)
    output.print_result(findings, text=lambda: _print_backup_check_results(findings))
    return int(any(finding["level"] == "fail" for finding in findings))


def _run_backup_setup_checks(addr: str | None, path: Path | None) -> list[DiagnosisJson]:
    """Run the checks on a node, or locally if `path` is given or no node is reachable."""
    try:
        if path is None:
            with connection.connect(addr, timeout_s=TRANSFER_TIMEOUT_S) as client:
                return TypedApi(client).examine_backups()["items"]
        config = this_machine.resolve_local_machine(None, config_file=path).config
    except Unreachable:
        config = this_machine.resolve_local_machine(None).config
        if connection.is_cluster_specified(addr) or config is None:
            raise
        output.print_notice(
            "no node is reachable: checking server.yaml locally, but not whether backups run"
        )
    # This imports every storage backend.
    from heroctl_core.node.doctor.service import examine_backup_setup

    from ..setup.buckets import find_node_buckets

    assert config is not None
    config = find_node_buckets(config, config.node.data_dir)
    return [finding.to_json() for finding in examine_backup_setup(config)]


def _print_backup_check_results(findings: list[DiagnosisJson]) -> None:
    width = max(len(finding["subject"]) for finding in findings)
    for finding in findings:
        output.print_line(
            f"{finding['level']:<4}  {finding['subject']:<{width}}  {finding['text']}"
        )
        if finding["action"]:
            output.print_line(f"{'':<4}  {'':<{width}}  -> {finding['action']}")
