"""`heroctl acl`: policies, roles and tokens, and the first token of a cluster."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click

from heroctl_core.base.files import give_to_owner
from heroctl_core.client.http_client import path_of
from heroctl_core.client.local_socket import login_name
from heroctl_core.config.model import Api
from heroctl_core.errors import REJECT_REASONS, NotApplied, Unreachable, UsageError

from ..cluster import connection, local
from ..cluster.names import name_argument
from ..resource import group
from ..terminal import output

_DENIED: Final = REJECT_REASONS["denied"][0]
_SERVES_S: Final = 10.0  # for an election, and for peers that are there
ACTIONS: Final = ("delete", "list", "read", "restore", "save", "status", "write")

_policy = group(
    "policy",
    "Policies: lists of rules; a deny wins over every allow.",
    {"RULES": lambda policy: len(policy["rules"])},
)
_role = group(
    "role",
    "Roles: lists of policies, for tokens that may do the same.",
    {"POLICIES": "policies"},
)
_token = group(
    "token",
    "Tokens: who may call over TCP. A token's secret is shown once, when it is made.",
    {"ROLES": "roles", "POLICIES": "policies", "EXPIRES": "expires"},
)


@click.command("bootstrap", help="Print the first token, which may do everything; works once.")
@connection.online
def _bootstrap(addr: str | None) -> None:
    with connection.connect(addr) as client:
        _tell_first(client.write("POST", path_of("acl", "bootstrap"), {}, retry=False).body)


@click.command(
    "reset", help="Revoke every token and print a new first one. Works on a node's machine."
)
@click.option("--yes", is_flag=True, help="Do not ask.")
@local.data_dir_option
@connection.online
def _reset(addr: str | None, data_dir: Path | None, *, yes: bool) -> None:
    output.confirm("revoke every token of the cluster?", yes=yes)
    try:
        client = connection.connect(addr, data_dir=data_dir)
    except Unreachable:
        here = local.resolve(data_dir)
        if connection.is_elsewhere(addr) or not here.has_node:
            raise
        output.say(f"no node answers: the one in {here.data_dir} runs for a moment")
        _tell_first(_reset_stopped(here))
    else:
        with client:
            _tell_first(client.write("POST", path_of("acl", "reset"), {}, retry=False).body)


def _reset_stopped(here: local.Here) -> dict[str, Any]:
    """The new first token of a stopped server, or of an embedded node without a configuration.

    The node runs for this one write, without the API: nobody comes in with an old token before. A
    member of a larger cluster needs a majority, as for every write: NotApplied without it.
    """
    from heroctl_core import ControlPlane  # loads half of the library
    from heroctl_core.server.http.auth import authenticate_local_user as operator

    config, folder = here.config, here.data_dir
    if config is not None and config.node.data_dir != folder:
        config = None
    if config is not None:
        config = replace(config, api=Api(socket=config.api.socket))
    with ControlPlane.open(config, data_dir=None if config else folder, wait_s=_SERVES_S) as plane:
        try:
            return plane.acl.reset(actor=operator(os.getuid(), login_name())).to_json()
        except NotApplied as error:
            error.hint = (
                "start the other nodes first; if they are lost for good: heroctl snapshot restore "
                "FILE --force-bootstrap --revoke-tokens, then heroctl acl bootstrap"
            )
            raise
        finally:
            give_to_owner(folder, folder)


def _tell_first(written: dict[str, Any]) -> None:
    def text() -> None:
        click.echo(written["token"])
        output.say("the token is shown this once only: keep it now")

    output.emit(written, text=text)


def _actions(_: click.Context, __: click.Parameter, begin: str) -> list[str]:
    """Those that begin so, for a shell."""
    return [action for action in ACTIONS if action.startswith(begin)]


@click.command("can", help="Tell whether a token, by its name, may do something, and why.")
@name_argument("token", "token")
@click.argument("action", shell_complete=_actions)
@click.argument("resource", metavar="KIND/NAME")
@connection.online
@click.pass_context
def _can(context: click.Context, addr: str | None, token: str, action: str, resource: str) -> None:
    query = {"token": token, **_asked(action, resource)}
    with connection.connect(addr) as client:
        decision = connection.read(client, path_of("acl", "can"), query).body
    word = "yes" if decision["allowed"] else "no"
    output.emit(decision, text=lambda: output.line(f"{word}: {decision['why']}"))
    if not decision["allowed"]:
        context.exit(_DENIED)


def _asked(action: str, resource: str) -> dict[str, str]:
    kind, slash, name = resource.partition("/")
    if not slash:
        raise UsageError(f"{resource!r} is not KIND/NAME, as in job/web")
    return {"action": action, "resource": kind, "name": name}


@click.command("who", help="The tokens that may do something, and why.")
@click.argument("action", shell_complete=_actions)
@click.argument("resource", metavar="KIND/NAME")
@connection.online
def _who(addr: str | None, action: str, resource: str) -> None:
    with connection.connect(addr) as client:
        query = _asked(action, resource)
        found = connection.read(client, path_of("acl", "who"), query).body["items"]
    rows = [[each["token"], each["why"]] for each in found]
    none = "no token may; who works on a node's machine as root may do everything"
    output.emit(found, text=lambda: output.table(["TOKEN", "WHY"], rows, none=none))


command = click.Group(
    "acl",
    help="Policies, roles and tokens: who may do what.",
    commands=[_policy, _role, _token, _bootstrap, _can, _who, _reset],
)
