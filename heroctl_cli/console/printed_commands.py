"""Make the commands on a page select the console's cluster, and say where they must run.

The commands come from the pages and from the nodes' alerts and hints. Their definitions tell which
of them take `--addr`.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from functools import partial
from typing import Final

import click

from ..cluster.selection import ClusterSelection
from ..main import heroctl

# A quoted word is matched so that it is skipped: it is a user's name, whatever it contains.
_QUOTED: Final = r"""(?<!\S)(?:\$'(?:\\.|[^'\\])*'|'[^']*'|"[^"]*")+"""
_WORD: Final = r"(?!heroctl )[a-z][a-z-]*"  # A sentence may go on with another command.
_COMMAND: Final = re.compile(rf"{_QUOTED}|(?<![^\s(`])heroctl(?P<words>(?: {_WORD})+)")
_ARGUMENTS: Final = re.compile(rf"(?:{_QUOTED}|(?! && | -- |[;,.] | heroctl ).)*")
_OWN_SELECTION: Final = re.compile(r" --(addr|context|config|data-dir)\b")
_STORED_STATE: Final = re.compile(r" --(latest|at|before)\b")
_NODE_DISK: Final = re.compile(r" local@([^/ ]+)/")
_NODE_COMMANDS: Final = frozenset(
    {
        *("acl reset", "config check", "config share", "config show"),
        *("key change", "key install", "key kit", "snapshot undo-restore"),
    }
)


class _Target(Enum):
    """What a command acts on."""

    CLUSTER = auto()  # The running cluster that --addr or --context selects.
    NODE = auto()  # The node on the machine where it runs.
    OTHER = auto()  # A new machine, a file, or whatever its own options select.


def add_selection(text: str, selection: ClusterSelection) -> str:
    """Make each command in `text`, a command line or a sentence, select the cluster."""
    return _COMMAND.sub(partial(_rewrite_command, selection), text)


def describe_requirements(command: str) -> str:
    """Say what a command line needs besides access to the API, or return "" if that is enough."""
    if command.startswith("heroctl server ") or not command.startswith("heroctl "):
        return "Run this on the node’s machine."
    for match in _COMMAND.finditer(command):
        name, arguments, target = _parse_command(match)
        if name == "snapshot restore" and (disk := _NODE_DISK.search(arguments)):
            return f"Run this on the machine of {disk[1]}, with its server.yaml."
        if target is _Target.NODE and name != "snapshot restore":  # Its page says where.
            return "Run this on a node’s machine, with its server.yaml and cluster key."
        if name == "snapshot restore-object" and not _STORED_STATE.search(arguments):
            return "This needs the cluster key. Away from a node, add --key-file KIT."
    return ""


def _rewrite_command(selection: ClusterSelection, match: re.Match[str]) -> str:
    name, _, target = _parse_command(match)
    if target is _Target.CLUSTER and selection.option:
        # Options are valid directly after the name, which is also before any "--".
        return match[0].replace(f"heroctl {name}", f"heroctl {name} {selection.option}", 1)
    if target is _Target.NODE and selection.node_variables:
        return f"{selection.node_variables} {match[0]}"
    return match[0]


def _parse_command(match: re.Match[str]) -> tuple[str, str, _Target]:
    """Return the name of a matched command, its unquoted arguments, and what it acts on."""
    command: click.Command = heroctl
    path: list[str] = []
    for word in (match["words"] or "").split():
        if not isinstance(command, click.Group):
            break
        if (subcommand := command.get_command(click.Context(command), word)) is None:
            break
        command = subcommand
        path.append(word)
    name = " ".join(path)
    rest = _ARGUMENTS.match(match.string, match.end())
    arguments = re.sub(_QUOTED, "", rest[0]) if rest else ""
    return name, arguments, _find_target(command, name, arguments)


def _find_target(command: click.Command, name: str, arguments: str) -> _Target:
    if name == "ui" or _OWN_SELECTION.search(arguments) or _NODE_DISK.search(arguments):
        return _Target.OTHER
    if name in _NODE_COMMANDS or (name == "snapshot restore" and " --online" not in arguments):
        return _Target.NODE
    takes_address = any("--addr" in parameter.opts for parameter in command.params)
    return _Target.CLUSTER if takes_address else _Target.OTHER
