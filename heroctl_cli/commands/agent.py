"""`heroctl agent`: run the jobs that the cluster places on this machine."""

from __future__ import annotations

import logging
import re
import signal
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from heroctl_core.base import portable
from heroctl_core.base.text import check_name
from heroctl_core.errors import UsageError

from ..cluster import connection
from ..terminal import signals
from .agent_token import create_agent_token

_MAX_PORT: Final = 65_535


def _parse_port_range(text: str) -> range:
    match = re.fullmatch(r"([0-9]{1,5})-([0-9]{1,5})", text)
    if match is None or not 0 < int(match[1]) <= int(match[2]) <= _MAX_PORT:
        raise ValueError(f"{text!r} is not a range of ports such as 15000-19999")
    return range(int(match[1]), int(match[2]) + 1)


@click.group(
    "agent",
    invoke_without_command=True,
    help="Run the jobs that the cluster places on this machine, until Ctrl-C or SIGTERM. The jobs "
    "keep running when the agent exits, and the next agent adopts them.",
)
@click.option(
    "--machine", type=check_name, envvar="HEROCTL_MACHINE", metavar="NAME",
    help="This machine's name in the node catalog (HEROCTL_MACHINE).",
)  # fmt: skip
@click.option(
    "--driver", "drivers", type=click.Choice(["podman", "docker", "process"]), multiple=True,
    default=["podman"], show_default=True, envvar="HEROCTL_DRIVER",
    help="What runs the jobs (HEROCTL_DRIVER). Repeat it to combine an engine with process, which "
    "runs jobs without an image.",
)  # fmt: skip
@click.option(
    "--job-user", envvar="HEROCTL_JOB_USER", metavar="USER",
    help="One user for all process jobs (HEROCTL_JOB_USER), which the data directory remembers. "
    "Without it, an agent that is root gives each job a user id of its own.",
)  # fmt: skip
@click.option(
    "--data-dir", "directory", type=click.Path(path_type=Path), default="/var/lib/heroctl-agent",
    show_default=True, help="Directory for the agent's orders and its jobs' secrets.",
)  # fmt: skip
@click.option(
    "--ports", type=_parse_port_range, default="15000-19999", show_default=True,
    envvar="HEROCTL_PORTS", metavar="FIRST-LAST",
    help="The ports on which jobs are published (HEROCTL_PORTS).",
)  # fmt: skip
@connection.add_connection_options
def command(
    addr: str | None,
    machine: str | None,
    drivers: tuple[str, ...],
    job_user: str | None,
    directory: Path,
    ports: range,
) -> None:
    """Run the agent, unless a subcommand was given."""
    context = click.get_current_context()
    if (subcommand := context.invoked_subcommand) is not None:
        sources = [
            context.get_parameter_source(str(param.name)) for param in context.command.params
        ]
        if ParameterSource.COMMANDLINE in sources:
            raise UsageError(f"put the options after {subcommand}")
        return
    if machine is None:
        hint = "heroctl agent --machine NAME; see: heroctl agent --help"
        raise UsageError("--machine is missing", hint=hint)

    from heroctl_core.orchestration import Agent

    from ..terminal.logs import server_logging

    portable.require_posix("running an agent")
    signal_queue = signals.create_signal_queue(signal.SIGINT, signal.SIGTERM)
    with (
        connection.build_service_client(addr) as client,
        server_logging(),
        Agent(client, machine, directory, drivers, ports, job_user=job_user),
    ):
        log = logging.getLogger("heroctl.agent")
        log.info("running jobs on %s with %s", machine, " and ".join(drivers))
        signals.block_until_signal(signal_queue)
        log.info("stopping; the jobs keep running")
        client.close()  # This ends the requests that wait for an unreachable cluster.


command.add_command(create_agent_token)
