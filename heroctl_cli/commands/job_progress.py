"""`heroctl job status` and `heroctl job wait`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.errors import HeroctlError, NotApplied, Unreachable
from heroctl_core.orchestration import read_job_status
from heroctl_core.toolkit.jobs import JobStatus, is_run_by_heroctl
from heroctl_core.toolkit.text import quote_last_argument

from ..cluster import connection
from ..cluster.job_output import fetch_failure_output
from ..cluster.job_status import get_managed_job
from ..cluster.names import add_name_argument
from ..documents import reading
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core import Client

_POLL_S: Final = 0.2
_MAX_TIMEOUT_S: Final = 30 * 86_400


@click.command(
    "status",
    help="Show a job's status. With -f, set it instead: it is a mapping with arbitrary keys.",
)
@add_name_argument("job")
@reading.add_source_option(metavar="FILE|-", required=False)
@connection.add_connection_options
def run_status_command(addr: str | None, name: str, sources: tuple[str, ...]) -> None:
    if sources:
        _write_status(addr, name, sources)
        return
    with connection.connect(addr) as client:
        job = client.jobs.get(name)
        if is_run_by_heroctl(job.spec):
            _print_status(name, status := read_job_status(client, job))
            _print_failure_output(client, name, status, err=False)
        elif job.status is None:
            text = f"job {name} has no status; HeroCtl runs only jobs with run_by: heroctl"
            output.print_result(None, text=lambda: output.print_notice(text))
        else:
            output.print_result(job.status)


def _write_status(addr: str | None, name: str, sources: tuple[str, ...]) -> None:
    status = reading.load_mapping(sources)
    with connection.connect(addr) as client:
        written = client.jobs.put_status(name, status)
    result = {"kind": "job", "name": name, **written.to_json()}
    output.print_result(result, text=lambda: output.print_line(f"job {name}: status written"))


def _summarize(name: str, status: JobStatus) -> str:
    summary = f"job {name}: {status.state}"
    if status.is_counted:
        summary += f", {status.running} of {status.desired} ready"
    if status.message:
        return output.escape_to_single_line(f"{summary}: {status.message}")
    return f"{summary}, version {status.version}"


def _print_status(name: str, status: JobStatus) -> None:
    def print_text() -> None:
        output.print_line(_summarize(name, status))
        if status.machines:
            output.print_table(("MACHINE", "REPLICA"), sorted(status.machines.items()))
        for warning in status.warnings:
            output.print_line(output.escape_to_single_line(f"warning: {warning}"))

    output.print_result(status.to_json(), text=print_text)


def _print_failure_output(client: Client, name: str, status: JobStatus, *, err: bool) -> None:
    if status.failed_on and output.get_settings().output_format == "table":
        heading, lines = fetch_failure_output(client, name, status.version, status.failed_on)
        output.print_line("\n  ".join([output.escape_to_single_line(heading), *lines]), err=err)


@click.command(
    "wait",
    help="Wait until a job is stable. Fail if its rollout fails or the job is held.",
)
@add_name_argument("job")
@click.option(
    "--timeout",
    type=click.IntRange(1, _MAX_TIMEOUT_S),
    default=600,
    show_default=True,
    metavar="SECONDS",
    help="Fail after this long. The rollout continues.",
)
@connection.add_connection_options
def wait_for_job(addr: str | None, name: str, timeout: int) -> None:
    deadline_s, printed = time.monotonic() + timeout, ""
    with connection.connect(addr) as client:
        while time.monotonic() < deadline_s:
            try:
                status = _read_status_unless_stopped(client, name)
            except (NotApplied, Unreachable) as error:
                progress = error.message  # A failover of the cluster does not end the wait.
            else:
                if status.state == "stable":
                    _print_status(name, status)
                    return
                progress = _summarize(name, status)
            if progress != printed and output.get_settings().output_format == "table":
                output.print_notice(printed := progress)
            time.sleep(_POLL_S)
    raise HeroctlError(
        f"job {name} is not stable after {timeout} s",
        hint=f"see what it waits for: heroctl job status {quote_last_argument(name)}",
    )


def _read_status_unless_stopped(client: Client, name: str) -> JobStatus:
    """Return the job's status, or raise an error if only an operator can make it stable."""
    status = read_job_status(client, get_managed_job(client, name))
    if status.state == "failed":
        _print_failure_output(client, name, status, err=True)
        hint = "fix the cause, then put the job again"
        raise HeroctlError(f"the rollout of job {name} failed: {status.message}", hint=hint)
    if status.state == "held":
        hint = "release it: heroctl job resume --all"
        raise HeroctlError(f"job {name} is held: {status.message}", hint=hint)
    return status
