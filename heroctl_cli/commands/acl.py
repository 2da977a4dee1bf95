"""`heroctl acl`: manage policies, roles and tokens, and create a cluster's first token."""

from __future__ import annotations

from typing import Final

import click

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import REJECT_REASONS, UsageError

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..terminal import output
from .acl_extend import extend_token
from .acl_reset import print_bootstrap_token, reset_tokens
from .acl_token_put import put_tokens
from .resource import build_resource_group

_DENIED_EXIT_CODE: Final = REJECT_REASONS["denied"][0]
ACTIONS: Final = ("delete", "list", "read", "restore", "run", "save", "status", "write")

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
    "it is created or replaced.",
    {"ROLES": "roles", "POLICIES": "policies", "EXPIRES": "expires"},
)
_token_group.add_command(put_tokens)


@click.command(
    "bootstrap",
    help="Create and print the first token, which has all permissions. This works only once.",
)
@connection.add_connection_options
def _bootstrap_acl(addr: str | None) -> None:
    with connection.connect(addr) as client:
        print_bootstrap_token(TypedApi(client).bootstrap_acl())


def _complete_action(_: click.Context, __: click.Parameter, prefix: str) -> list[str]:
    return [action for action in ACTIONS if action.startswith(prefix)]


@click.command(
    "can",
    help="Check whether a token is allowed to perform an action. TOKEN is the token's name. Prints "
    "the reason, and exits with code 5 if the action is denied.",
)
@add_name_argument("token", "token")
@click.argument("action", shell_complete=_complete_action)
@click.argument("resource", metavar="KIND/NAME")
@connection.add_read_options
@click.pass_context
def _check_permission(
    context: click.Context, addr: str | None, token: str, action: str, resource: str
) -> None:
    kind, name = _split_resource(resource)
    with connection.connect(addr) as client:
        api = connection.allow_stale_reads(client, needs_option=True)
        decision = api.can(token, action, kind, name)
    verdict = "yes" if decision["allowed"] else "no"
    output.print_result(decision, text=lambda: output.print_line(f"{verdict}: {decision['why']}"))
    if not decision["allowed"]:
        context.exit(_DENIED_EXIT_CODE)


def _split_resource(resource: str) -> tuple[str, str]:
    kind, slash, name = resource.partition("/")
    if not slash:
        raise UsageError(f"{resource!r} is not in the form KIND/NAME, for example job/web")
    return kind, name


@click.command("who", help="List the tokens that are allowed to perform an action.")
@click.argument("action", shell_complete=_complete_action)
@click.argument("resource", metavar="KIND/NAME")
@connection.add_read_options
def _list_authorized_tokens(addr: str | None, action: str, resource: str) -> None:
    with connection.connect(addr) as client:
        api = connection.allow_stale_reads(client, needs_option=True)
        items = api.who_can(action, *_split_resource(resource))["items"]
    rows = [[item["token"], item["why"]] for item in items]
    empty_message = (
        "no token that you may read has this permission; root on a node's machine always has all "
        "permissions"
    )
    output.print_result(
        items,
        text=lambda: output.print_table(["TOKEN", "REASON"], rows, empty_message=empty_message),
    )


_token_group.add_command(extend_token)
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
        reset_tokens,
    ],
)
