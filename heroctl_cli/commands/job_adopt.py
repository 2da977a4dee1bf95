"""`heroctl job adopt`: release a job that a restore holds, with the version that is running."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..terminal import output

if TYPE_CHECKING:
    pass


@click.command(
    "adopt", help="Store the running version of a job after a restore. Nothing is restarted."
)
@add_name_argument("job")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@connection.add_connection_options
def adopt_job(addr: str | None, name: str, *, yes: bool) -> None:
    from heroctl_core.config.yaml_text import dump as dump_yaml
    from heroctl_core.orchestration import Inventory

    with connection.connect(addr) as client:
        job = client.jobs.get(name, default=None)
        inventory = Inventory(client)
        spec = inventory.build_running_spec(name)
        output.print_notice(f"job {name} runs on {', '.join(inventory.find_digests(name))} as:")
        output.print_notice(dump_yaml(spec).rstrip())
        if unreported := inventory.list_unreported():
            output.warn(f"it may also run on {', '.join(unreported)}: no report since the restore")
        output.confirm("This spec comes from an agent. Store it as the job?", yes=yes)
        labels, revision = (job.labels, job.revision) if job else (None, 0)
        written = client.jobs.put(name, spec, labels=labels, expect=revision)
    result = {"kind": "job", "name": name, **written.to_json()}
    output.print_result(result, text=lambda: output.print_line(f"job {name}: adopted"))
