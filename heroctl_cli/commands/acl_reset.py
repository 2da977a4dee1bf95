"""`heroctl acl reset`: revoke all tokens, through a running node or in a stopped one."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.base.files.group_access import IDENTITY_FILE
from heroctl_core.base.files.ownership import chown_to_match_owner
from heroctl_core.client.local_socket import get_login_name
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.model import Api
from heroctl_core.errors import NotApplied, PartialCopy, Unreachable

from ..cluster import connection
from ..local import this_machine
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.resources import TokenWrittenJson

_STARTUP_TIMEOUT_S: Final = 10.0  # Enough time for an election and for running peers to connect.


@click.command(
    "reset", help="Revoke all tokens and print a new bootstrap token. Run this on a node's machine."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@this_machine.data_dir_option
@connection.add_connection_options
def reset_tokens(addr: str | None, data_dir: Path | None, *, yes: bool) -> None:
    output.confirm("revoke every token of the cluster?", yes=yes)
    try:
        client = connection.connect(addr, data_dir=data_dir)
    except Unreachable:
        machine = this_machine.resolve_local_machine(data_dir)
        if connection.is_cluster_specified(addr) or not machine.has_node:
            raise
        output.print_notice(
            f"no node is reachable: temporarily starting the node in {machine.data_dir}"
        )
        print_bootstrap_token(_reset_tokens_offline(machine))
    else:
        with client:
            print_bootstrap_token(TypedApi(client).reset_acl())


def _reset_tokens_offline(machine: this_machine.LocalMachine) -> TokenWrittenJson:
    """Reset the tokens of a stopped node and return the new bootstrap token.

    This also works for an embedded node without a configuration file. The node runs for this one
    write with the API disabled, so that no client can use an old token in the meantime. As with any
    write, a member of a larger cluster needs a quorum, and raises NotApplied without one.
    """
    from heroctl_core import ControlPlane  # This import is slow.
    from heroctl_core.server.http.auth import authenticate_local_user as operator

    config = machine.config
    directory = machine.data_dir
    if config is not None and config.node.data_dir != directory:
        config = None
    if config is not None:
        config = replace(config, api=Api(socket=config.api.socket))
    with (
        _hand_over_files_afterward(directory),
        _warn_of_failed_upload(),
        ControlPlane.open(
            config, data_dir=None if config else directory, wait_s=_STARTUP_TIMEOUT_S
        ) as plane,
    ):
        try:
            written = plane.acl.reset(actor=operator(os.getuid(), get_login_name()))
        except NotApplied as error:
            error.hint = (
                "start the other nodes first; if they are permanently lost: heroctl snapshot "
                "restore FILE --force-bootstrap --revoke-tokens, then heroctl acl bootstrap"
            )
            raise
    return written.to_json()


@contextmanager
def _warn_of_failed_upload() -> Iterator[None]:
    """Continue if the node's last upload fails, because the new token can be shown only once."""
    try:
        yield
    except PartialCopy as error:
        output.warn(f"{error.message}; start the server, which uploads them")


@contextmanager
def _hand_over_files_afterward(directory: Path) -> Iterator[None]:
    """Give the service what root's node has written, even if its start was interrupted."""
    try:
        yield
    finally:
        if os.access(directory / IDENTITY_FILE, os.F_OK):  # A mistaken path must stay as it is.
            chown_to_match_owner(directory, directory)


def print_bootstrap_token(response: TokenWrittenJson) -> None:
    def print_token_text() -> None:
        click.echo(response["token"])
        output.print_notice("save the token now: it will not be shown again")

    output.print_result(response, text=print_token_text, has_token=True)
