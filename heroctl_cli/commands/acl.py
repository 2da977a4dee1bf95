"""`heroctl acl`: manage policies, roles and tokens, and create a cluster's first token."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click

from heroctl_core import build_path
from heroctl_core.base.files import chown_like
from heroctl_core.client.local_socket import get_login_name
from heroctl_core.config.model import Api
from heroctl_core.errors import REJECT_REASONS, NotApplied, Unreachable, UsageError

from ..cluster import connection, local
from ..cluster.names import add_name_argument
from ..resource import build_resource_group
from ..terminal import output

_DENIED_EXIT_CODE: Final = REJECT_REASONS["denied"][0]
_STARTUP_TIMEOUT_S: Final = 10.0  # Enough time for an election and for running peers to connect.
ACTIONS: Final = ("delete", "list", "read", "restore", "save", "status", "write")

_policy_group = build_resource_group(
    "policy",
    "Manage policies. A policy is a list of rules, and a deny rule overrides every allow rule.",
    {"RULES": lambda policy: len(policy["rules"])},
)
_role_group = build_resource_group(
    "role",
    "Manage roles. A role is a list of policies that several tokens can share.",
    {"POLICIES": "policies"},
)
_token_group = build_resource_group(
    "token",
    "Manage tokens, which authenticate clients over TCP. A token's secret is shown only once, when "
    "the token is created.",
    {"ROLES": "roles", "POLICIES": "policies", "EXPIRES": "expires"},
)


@click.command(
    "bootstrap",
    help="Create and print the first token, which has all permissions. This works only once.",
)
@connection.add_connection_options
def _bootstrap_acl(addr: str | None) -> None:
    with connection.connect(addr) as client:
        _print_bootstrap_token(client.request("POST", build_path("acl", "bootstrap"), body={}).body)


@click.command(
    "reset", help="Revoke all tokens and print a new bootstrap token. Run this on a node's machine."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@local.data_dir_option
@connection.add_connection_options
def _reset_tokens(addr: str | None, data_dir: Path | None, *, yes: bool) -> None:
    output.confirm("revoke every token of the cluster?", yes=yes)
    try:
        client = connection.connect(addr, data_dir=data_dir)
    except Unreachable:
        machine = local.resolve_local_machine(data_dir)
        if connection.is_cluster_specified(addr) or not machine.has_node:
            raise
        output.print_notice(
            f"no node is reachable: temporarily starting the node in {machine.data_dir}"
        )
        _print_bootstrap_token(_reset_tokens_offline(machine))
    else:
        with client:
            _print_bootstrap_token(client.request("POST", build_path("acl", "reset"), body={}).body)


def _reset_tokens_offline(machine: local.LocalMachine) -> dict[str, Any]:
    """Reset the tokens of a stopped node and return the new bootstrap token.

    This also works for an embedded node without a configuration file. The node runs for this one
    write with the API disabled, so that no client can use an old token in the meantime. As with any
    write, a member of a larger cluster needs a quorum, and raises NotApplied without one.
    """
    from heroctl_core import ControlPlane  # This import is slow.
    from heroctl_core.server.http.auth import authenticate_local_user as operator

    config, directory = machine.config, machine.data_dir
    if config is not None and config.node.data_dir != directory:
        config = None
    if config is not None:
        config = replace(config, api=Api(socket=config.api.socket))
    with ControlPlane.open(
        config, data_dir=None if config else directory, wait_s=_STARTUP_TIMEOUT_S
    ) as plane:
        try:
            return plane.acl.reset(actor=operator(os.getuid(), get_login_name())).to_json()
        except NotApplied as error:
            error.hint = (
                "start the other nodes first; if they are permanently lost: heroctl snapshot "
                "restore FILE --force-bootstrap --revoke-tokens, then heroctl acl bootstrap"
            )
            raise
        finally:
            chown_like(directory, directory)


def _print_bootstrap_token(written: dict[str, Any]) -> None:
    def print_text() -> None:
        click.echo(written["token"])
        output.print_notice("save the token now: it will not be shown again")

    output.print_result(written, text=print_text)


def _complete_action(_: click.Context, __: click.Parameter, prefix: str) -> list[str]:
    """Return the ACL actions that start with `prefix`, for shell completion."""
    return [action for action in ACTIONS if action.startswith(prefix)]


@click.command(
    "can",
    help="Check whether a token is allowed to perform an action. TOKEN is the token's name. Prints "
    "the reason, and exits with code 5 if the action is denied.",
)
@add_name_argument("token", "token")
@click.argument("action", shell_complete=_complete_action)
@click.argument("resource", metavar="KIND/NAME")
@connection.add_connection_options
@click.pass_context
def _check_permission(
    context: click.Context, addr: str | None, token: str, action: str, resource: str
) -> None:
    query = {"token": token, **_build_permission_query(action, resource)}
    with connection.connect(addr) as client:
        decision = connection.read_with_stale_fallback(client, build_path("acl", "can"), query).body
    verdict = "yes" if decision["allowed"] else "no"
    output.print_result(decision, text=lambda: output.print_line(f"{verdict}: {decision['why']}"))
    if not decision["allowed"]:
        context.exit(_DENIED_EXIT_CODE)


def _build_permission_query(action: str, resource: str) -> dict[str, str]:
    kind, slash, name = resource.partition("/")
    if not slash:
        raise UsageError(f"{resource!r} is not in the form KIND/NAME, for example job/web")
    return {"action": action, "resource": kind, "name": name}


@click.command("who", help="List the tokens that are allowed to perform an action.")
@click.argument("action", shell_complete=_complete_action)
@click.argument("resource", metavar="KIND/NAME")
@connection.add_connection_options
def _list_authorized_tokens(addr: str | None, action: str, resource: str) -> None:
    with connection.connect(addr) as client:
        query = _build_permission_query(action, resource)
        items = connection.read_with_stale_fallback(client, build_path("acl", "who"), query).body[
            "items"
        ]
    rows = [[item["token"], item["why"]] for item in items]
    empty_message = (
        "no token has this permission; root on a node's machine always has all permissions"
    )
    output.print_result(
        items,
        text=lambda: output.print_table(["TOKEN", "REASON"], rows, empty_message=empty_message),
    )


command = click.Group(
    "acl",
    help="Manage access control policies, roles and tokens.",
    commands=[
        _policy_group,
        _role_group,
        _token_group,
        _bootstrap_acl,
        _check_permission,
        _list_authorized_tokens,
        _reset_tokens,
    ],
)
