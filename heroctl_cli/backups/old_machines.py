"""Find out from the operator whether the machines from before a restore are destroyed."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.recovery.planning.plan import RestorePlan

others_destroyed_option = click.option(
    "--others-destroyed",
    is_flag=True,
    help="Declare that the old machines are permanently gone. The started node then resumes "
    "backups, unless it finds the old cluster or another recovery. --yes does not imply this.",
)


def ask_if_destroyed(plan: RestorePlan) -> RestorePlan:
    """Ask at a terminal before an empty directory is filled; return the plan with the answer."""
    from heroctl_core.recovery.planning.plan import declare_others_destroyed  # This import is slow.

    is_open = plan.present.is_empty and not (plan.options.others_destroyed or plan.is_rehearsal)
    return declare_others_destroyed(plan) if is_open and are_destroyed(plan.cluster_name) else plan


def are_destroyed(cluster: str, consequence: str = "Backups resume only then") -> bool:
    """Ask whether the old machines of `cluster` are gone. Without a terminal, they are not."""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    question = (
        f"are all old machines of cluster {cluster} destroyed or permanently shut down? "
        f"{consequence}"
    )
    return output.run_prompt(lambda: click.confirm(question, default=False, err=True))
