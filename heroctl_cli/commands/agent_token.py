"""`heroctl agent token`: enroll a machine and print the token for its agent."""

from __future__ import annotations

import click

from heroctl_core import Conflict

from ..cluster import connection
from ..terminal import output


@click.command(
    "token",
    help="Enroll a machine and print the token for its agent. This registers the node if it is "
    "missing. The token can only run the jobs that are placed on this machine.",
)
@click.argument("machine")
@click.option(
    "--address", metavar="HOST",
    help="Where proxies reach the machine's jobs (default: its registered address, or MACHINE).",
)  # fmt: skip
@click.option("--replace", is_flag=True, help="Revoke the machine's existing token.")
@connection.add_connection_options
def create_agent_token(
    addr: str | None, machine: str, address: str | None, *, replace: bool
) -> None:
    """Enroll a machine, refusing to revoke a token that may be in use unless asked to."""
    from heroctl_core.orchestration import AGENT_PREFIX, enroll_machine

    name = AGENT_PREFIX + machine
    with connection.connect(addr) as client:
        if not replace and client.acl.tokens.get(name, default=None) is not None:
            raise Conflict(
                f"machine {machine} already has the token {name}, which cannot be shown again",
                hint="pass --replace to revoke it and create a new one",
            )
        token = enroll_machine(client, machine, address)
    result = {"kind": "token", "name": name, "token": token}
    output.print_result(result, text=lambda: output.print_line(token), has_token=True)
