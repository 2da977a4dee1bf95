"""`heroctl job wait`, and the waiting of `apply --wait`.

A wait notices a changed secret or a new drain immediately only if its token may list that secret or
read `heroctl/drains/*`. Otherwise it may briefly see the previous state. The machines must confirm
a stable job, but the proxies are not checked again.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from heroctl_core.base.formatting import quote_last_argument
from heroctl_core.errors import HeroctlError, NotApplied, Unreachable
from heroctl_core.orchestration import read_job_status
from heroctl_core.values.jobs.allocation import JobVersion
from heroctl_core.values.jobs.spec import JobSpec, parse_job_spec
from heroctl_core.values.jobs.status import JobStatus

from ..cluster import connection
from ..cluster.heartbeats import MAX_HEARTBEAT_GAP_S, HeartbeatCheck
from ..cluster.job_status import RESTART_VARIABLE, get_managed_job
from ..cluster.names import add_name_argument
from ..terminal import output
from .job_status import RELEASE_HINT, print_failure_output, print_status, summarize_status

if TYPE_CHECKING:
    from heroctl_core import Client


_POLL_S: Final = 0.2
_MAX_TIMEOUT_S: Final = 30 * 86_400

add_timeout_option: Final = click.option(
    "--timeout",
    type=click.IntRange(1, _MAX_TIMEOUT_S),
    default=600,
    show_default=True,
    metavar="SECONDS",
    help="Fail after waiting this long. The rollout continues.",
)


class _Obstacle(NamedTuple):
    """What a job is waiting for, and the hint to print if the wait times out."""

    text: str
    hint: str


@click.command(
    "wait",
    help="Wait until a job is stable. Fail if its rollout fails or the job is held.",
)
@add_name_argument("job")
@add_timeout_option
@connection.add_connection_options
def wait_for_job(addr: str | None, name: str, timeout: int) -> None:
    with connection.connect(addr) as client:
        print_status(name, _poll_jobs(client, {name: None}, timeout, accept_drains=False)[name])


def wait_for_applied_jobs(addr: str | None, specs: Mapping[str, JobSpec], timeout_s: int) -> None:
    """Wait until the jobs are stable, apart from replicas that only a drain prevents."""
    if not specs:
        _print_progress("nothing to wait for: no job in the files has run_by: heroctl")
        return
    with connection.connect(addr) as client:
        statuses = _poll_jobs(client, specs, timeout_s, accept_drains=True)
    if output.get_settings().output_format == "table":  # Otherwise stdout has its one document.
        for name, status in statuses.items():
            print_status(name, status)
            if drained := ", ".join(status._drained):
                _print_progress(f"job {name}: deployed, except on drained machines: {drained}")


def _poll_jobs(
    client: Client, specs: Mapping[str, JobSpec | None], timeout_s: int, *, accept_drains: bool
) -> dict[str, JobStatus]:
    """Return the jobs' statuses once all are complete, and their machines have confirmed that.

    `specs` has the spec that each job must run, or None to accept any.
    """
    deadline_s = time.monotonic() + timeout_s
    heartbeats = HeartbeatCheck(client)
    printed: dict[str, _Obstacle] = {}
    while True:
        try:
            statuses = {
                name: _read_status_unless_stopped(client, name, spec)
                for name, spec in specs.items()
            }
            if obstacles := _describe_incomplete(statuses, accept_drains=accept_drains):
                heartbeats.reset()
            elif timeout_s >= MAX_HEARTBEAT_GAP_S:
                obstacles = _describe_unconfirmed(heartbeats.find_unconfirmed(statuses))
            else:
                output.warn(
                    "heartbeats were not checked, so a machine may have just failed: "
                    f"pass a --timeout of at least {MAX_HEARTBEAT_GAP_S:g} s to check them"
                )
            if not obstacles:
                return statuses
        except (NotApplied, Unreachable) as error:  # A failover does not end the wait.
            outage = _Obstacle(error.message, "check the cluster: heroctl status")
            obstacles = dict.fromkeys(specs, outage)
        for name, obstacle in obstacles.items():
            if obstacle != printed.get(name):
                _print_progress(f"job {name}: {obstacle.text}")
        printed = obstacles
        if time.monotonic() >= deadline_s:
            raise _build_timeout_error(obstacles, timeout_s)
        time.sleep(_POLL_S)


def _describe_incomplete(
    statuses: Mapping[str, JobStatus], *, accept_drains: bool
) -> dict[str, _Obstacle]:
    return {
        name: _Obstacle(
            summarize_status(status),
            f"see what it waits for: heroctl job status {quote_last_argument(name)}",
        )
        for name, status in statuses.items()
        if status.state != "stable" and not (accept_drains and status._drained)
    }


def _describe_unconfirmed(machines_by_job: Mapping[str, Sequence[str]]) -> dict[str, _Obstacle]:
    return {
        name: _Obstacle(
            f"waiting for a heartbeat from {', '.join(machines)}",
            f"after a reboot this ends by itself; otherwise start the agent on {machines[0]}; "
            "see the last heartbeats: heroctl node list",
        )
        for name, machines in machines_by_job.items()
    }


def _build_timeout_error(obstacles: Mapping[str, _Obstacle], timeout_s: int) -> HeroctlError:
    first, *others = obstacles
    message = f"job {first} is not stable after {timeout_s} s: {obstacles[first].text}"
    if others:
        message += f"; also not stable: {', '.join(others)}"
    return HeroctlError(message, hint=obstacles[first].hint)


def _print_progress(text: str) -> None:
    if output.get_settings().output_format == "table":
        output.print_notice(text)


def _hash_runtime_keys(spec: JobSpec) -> str:
    """Identify what a spec runs, regardless of scaling, restarts and the values of secrets."""
    env = {name: value for name, value in spec.env.items() if name != RESTART_VARIABLE}
    return JobVersion(replace(spec, document={**spec.document, "env": env}), {}).digest


def _read_status_unless_stopped(client: Client, name: str, applied: JobSpec | None) -> JobStatus:
    """Return the job's status, or raise an error if only an operator can make it stable."""
    job = get_managed_job(client, name)
    if applied and _hash_runtime_keys(applied) != _hash_runtime_keys(
        parse_job_spec(name, job.spec)
    ):
        raise HeroctlError(
            f"job {name} was changed during the wait, and no longer matches the files",
            hint=f"see its versions: heroctl job history {quote_last_argument(name)}",
        )
    status = read_job_status(client, job)
    if status.state == "failed":
        print_failure_output(client, name, status, err=True)
        hint = "fix the cause, then put the job again"
        if job.version > 1:
            hint += f"; or use its previous spec: heroctl job revert {quote_last_argument(name)}"
        raise HeroctlError(f"the rollout of job {name} failed: {status.message}", hint=hint)
    if status.state == "held":
        raise HeroctlError(f"job {name} is held: {status.message}", hint=RELEASE_HINT)
    return status
