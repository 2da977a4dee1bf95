"""`heroctl job status`: show the state of a job and of its replicas."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from heroctl_core.errors import NotApplied
from heroctl_core.orchestration import read_job_status
from heroctl_core.values.jobs.spec import is_run_by_heroctl
from heroctl_core.values.jobs.status import JobStatus

from ..cluster import connection
from ..cluster.job_output import fetch_failure_output
from ..cluster.job_status import derive_document_status
from ..cluster.names import add_name_argument
from ..documents import reading
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core import Client

RELEASE_HINT: Final = "release it: heroctl job resume --all"


@click.command(
    "status",
    help="Show a job's status. With -f, set it instead: it is a mapping with arbitrary keys.",
)
@add_name_argument("job")
@reading.add_source_option(metavar="FILE|-", required=False)
@connection.add_read_options
def run_status_command(addr: str | None, name: str, sources: tuple[str, ...]) -> None:
    if sources:
        _write_status(addr, name, sources)
        return
    with connection.connect(addr) as client:
        try:
            job = client.jobs.get(name)
        except NotApplied:
            _print_stored_status(client, name)
            return
        if is_run_by_heroctl(job.spec):
            print_status(name, status := read_job_status(client, job))
            print_failure_output(client, name, status, err=False)
        elif job.status is None:
            text = f"job {name} has no status; HeroCtl runs only jobs with run_by: heroctl"
            output.print_result(None, text=lambda: output.print_notice(text))
        else:
            output.print_result(job.status)


def _print_stored_status(client: Client, name: str) -> None:
    """Print a job's status without the checks and the replica's output, which need a quorum."""
    job = connection.allow_stale_reads(client).jobs.get(name)
    if is_run_by_heroctl(job["spec"]):
        print_status(name, derive_document_status(job, restored_revision=0))
    else:
        output.print_result(job["meta"].get("status"))


def _write_status(addr: str | None, name: str, sources: tuple[str, ...]) -> None:
    status = reading.load_mapping(sources)
    with connection.connect(addr) as client:
        written = client.jobs.put_status(name, status)
    result = {"kind": "job", "name": name, **written.to_json()}
    output.print_result(result, text=lambda: output.print_line(f"job {name}: status written"))


def summarize_status(status: JobStatus) -> str:
    summary: str = status.state
    if status.is_counted:
        summary += f", {status.running} of {status.desired} ready"
    if status.message:
        return output.escape_to_single_line(f"{summary}: {status.message}")
    return f"{summary}, version {status.version}"


def print_status(name: str, status: JobStatus) -> None:
    def print_text() -> None:
        output.print_line(f"job {name}: {summarize_status(status)}")
        if status.machines:
            output.print_table(("MACHINE", "REPLICA"), sorted(status.machines.items()))
        for warning in status.warnings:
            output.print_line(output.escape_to_single_line(f"warning: {warning}"))
        if status.state == "held":
            output.print_notice(f"hint: {RELEASE_HINT}")

    output.print_result(status.to_json(), text=print_text)


def print_failure_output(client: Client, name: str, status: JobStatus, *, err: bool) -> None:
    if status.failed_on and output.get_settings().output_format == "table":
        heading, lines = fetch_failure_output(client, name, status.version, status.failed_on)
        output.print_line("\n  ".join([output.escape_to_single_line(heading), *lines]), err=err)
