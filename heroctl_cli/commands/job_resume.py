"""`heroctl job resume`: release jobs that a restore holds, with the specs of the backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from heroctl_core.errors import Conflict, UsageError
from heroctl_core.values.jobs.spec import is_run_by_heroctl

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core import Client, Job


@click.command(
    "resume",
    help="Release a job that is held since a restore. If something else runs, it is replaced with "
    "the job as it is stored.",
)
@add_name_argument("job", required=False)
@click.option(
    "--all", "every_job", is_flag=True, help="Release each held job that runs as it is stored."
)
@connection.add_connection_options
def resume_jobs(addr: str | None, name: str | None, *, every_job: bool) -> None:
    if every_job == (name is not None):
        raise UsageError("give either the name of a job or --all")
    with connection.connect(addr) as client:
        if name is None:
            _resume_matching_jobs(client)
            return
        job = client.jobs.get(name)
        if not is_run_by_heroctl(job.spec) or job.revision > client.restored_revision():
            raise Conflict(f"job {name} is not held")
        _put_again(client, job)
    result = {"resumed": [name], "held": {}, "not_in_catalog": []}
    output.print_result(result, text=lambda: output.print_line(f"job {name}: resumed"))


def _put_again(client: Client, job: Job) -> None:
    client.jobs.put(job.name, job.spec, labels=job.labels, expect=job.revision)


def _resume_matching_jobs(client: Client) -> None:
    """Resume the held jobs for which that changes nothing, and list those that need a decision."""
    from heroctl_core.orchestration import Inventory

    jobs = [job for job in client.jobs.list() if is_run_by_heroctl(job.spec)]
    inventory = Inventory(client)
    resumed = []
    held = {}
    for job in [job for job in jobs if job.revision <= inventory.restored_revision]:
        if difference := inventory.find_difference(job):
            held[job.name] = difference
        else:
            _put_again(client, job)
            resumed.append(job.name)
    unknown = sorted(inventory.list_running_jobs() - {job.name for job in jobs})
    if held and (unreported := inventory.list_unreported()):
        output.warn(f"no report since the restore from {', '.join(unreported)}")

    def print_text() -> None:
        lines = [f"job {name}: resumed" for name in resumed]
        lines += [f"job {name}: still held, because {reason}" for name, reason in held.items()]
        lines += [f"job {name}: it runs, but the catalog lacks it" for name in unknown]
        output.print_line("\n".join(lines) or "no job is held")
        if held or unknown:
            output.print_notice("to keep what runs: heroctl job adopt NAME")
        if held:
            output.print_notice("to run what is stored: heroctl job resume NAME")

    result = {"resumed": resumed, "held": held, "not_in_catalog": unknown}
    output.print_result(result, text=print_text)
