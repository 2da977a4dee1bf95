"""Run the commands that a message prints."""

from __future__ import annotations

import shlex

from .results import Cli


def run_hinted_commands(cli: Cli, message: str) -> None:
    """Run the commands at the end of `message`, which `&&` separates, and expect success."""
    for command in message[message.rindex(": heroctl ") + 2 :].split(" && "):
        done = cli(*shlex.split(command)[1:])
        assert done.code == 0, f"{command}: {done.err}"
