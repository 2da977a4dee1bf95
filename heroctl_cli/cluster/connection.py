"""Which node the command line talks to, and how it reads when there is no quorum.

Order: --addr or --context, HEROCTL_ADDR, HEROCTL_CONTEXT, then the unix socket of the node on this
machine. A token comes from HEROCTL_TOKEN or HEROCTL_TOKEN_FILE, never from the command line, where
`ps` would show it. For TLS HEROCTL_CACERT names who signed the node's certificate.
heroctl_core/client/discovery.py knows all but what was typed.
"""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from heroctl_core.client import discovery
from heroctl_core.client.http_client import TIMEOUT_S, Client, first_reachable
from heroctl_core.client.wire import Answer
from heroctl_core.errors import ConfigError, NotApplied, UsageError

from ..terminal.output import Settings, output_option, warn

F = TypeVar("F", bound=Callable[..., Any])
_TOLD = "heroctl told which cluster decides"  # in the context of a command that connects twice


def complete(_: click.Context, __: click.Parameter, begin: str) -> list[str]:
    """The names that begin so, for a shell."""
    try:
        return [
            name for name in discovery.contexts(discovery.config_file()) if name.startswith(begin)
        ]
    except ConfigError:
        return []


def online(function: F) -> F:
    """Adds the options of a command that talks to a node: --addr, --context and -o."""

    def choose(context: click.Context, _: click.Parameter, name: str | None) -> None:
        context.find_object(Settings).context = name  # type: ignore[union-attr]

    addr = click.option(
        "--addr",
        metavar="https://HOST:PORT",
        envvar="HEROCTL_ADDR",
        help="Address of a node, or several with commas (HEROCTL_ADDR).",
    )
    named = click.option(
        "--context",
        metavar="NAME",
        expose_value=False,
        callback=choose,
        shell_complete=complete,
        help="A cluster of ~/.config/heroctl/config.yaml (HEROCTL_CONTEXT).",
    )
    return output_option(addr(named(function)))


def connect(
    addr: str | None, *, data_dir: Path | None = None, timeout_s: float = TIMEOUT_S
) -> Client:
    """A client of the node to talk to; Unreachable (exit 3) naming every place that was tried.
    `timeout_s`: of silence, for what takes a node long."""
    context = _context(addr)
    _tell_what_decides()
    if context is not None:
        given = (
            None
            if context.token_file is None
            else discovery.token_in(context.token_file, "token_file")
        )
        addresses = discovery.parts(context.addr)
        return first_reachable(addresses, token=given, tls=context.tls, timeout_s=timeout_s)
    if addr:
        return first_reachable(
            discovery.parts(addr), token=discovery.token(), tls=discovery.tls(), timeout_s=timeout_s
        )
    return connect_here(data_dir, timeout_s)


def connects(addr: str | None, timeout_s: float = TIMEOUT_S) -> Callable[[], Client]:
    """What opens such a client, on whatever thread."""
    context = click.get_current_context()

    def opened() -> Client:
        with context.scope(cleanup=False):
            return connect(addr, timeout_s=timeout_s)

    return opened


def process_name() -> str:
    """What holders of locks are called that are no nodes."""
    return f"{getpass.getuser()}@{socket.gethostname()}, pid {os.getpid()}"


def connect_here(data_dir: Path | None = None, timeout_s: float = TIMEOUT_S) -> Client:
    """A client of the node on this machine, whatever else the environment names."""
    here = [f"unix:{path}" for path in dict.fromkeys(discovery.sockets(data_dir))]
    return first_reachable(here, timeout_s=timeout_s)


def is_elsewhere(addr: str | None) -> bool:
    """True when a cluster was named, so that a stopped node of this machine is not meant."""
    return bool(addr) or _context(addr) is not None


def refuse_typed_cluster(hint: str) -> None:
    """UsageError when --addr or --context was typed for what the node of this machine does."""
    typed = ["--context"] if _typed_context() else _typed("addr")
    if typed:
        message = f"{typed[0]} names a running cluster, and this is done to the node here"
        raise UsageError(message, hint=hint)


def _context(addr: str | None) -> discovery.Context | None:
    """The context that was asked for, unless something before it in the order was."""
    typed = _typed("addr", "data_dir")
    name = _typed_context()
    if name is not None and typed:
        raise UsageError(f"{typed[0]} and --context name two places; give one of them")
    name = name or (None if addr or typed else os.environ.get("HEROCTL_CONTEXT"))
    return discovery.chosen(name) if name else None


def _tell_what_decides() -> None:
    """Warns when the environment names two clusters and nothing that was typed decides: the command
    may change the one that was not meant."""
    told = click.get_current_context().meta
    if not os.environ.get("HEROCTL_ADDR") or _typed_context() or _typed("addr") or _TOLD in told:
        return
    told[_TOLD] = True
    for other in ("HEROCTL_CONTEXT", "HEROCTL_DATA_DIR"):
        if name := os.environ.get(other):
            warn(f"HEROCTL_ADDR decides where this goes, not {other} ({name}): unset one")


def _typed_context() -> str | None:
    found = click.get_current_context().find_object(Settings)
    return None if found is None else found.context


def _typed(*names: str) -> list[str]:
    """Those of the options that stand in the command line, as they are typed there."""
    call = click.get_current_context()
    return [
        f"--{name.replace('_', '-')}"
        for name in names
        if call.get_parameter_source(name) is ParameterSource.COMMANDLINE
    ]


def read(client: Client, path: str, query: Mapping[str, object] | None = None) -> Answer:
    """The answer to a read: linearizable, or this node's copy with a warning when there is no
    quorum."""
    try:
        return client.get(path, query)
    except NotApplied as error:
        answer = client.get(path, {**(query or {}), "consistency": "stale"})
        age = "" if answer.age_s is None else f", {answer.age_s:.1f} s old"
        # The reason last: it may end in a command to copy.
        warn(f"this is the copy of one node, revision {answer.revision}{age}: {error.message}")
        return answer
