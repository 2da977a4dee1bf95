"""`heroctl completion`: print a shell script that completes commands, options and names."""

from __future__ import annotations

from typing import Final

import click
from click.shell_completion import BashComplete, FishComplete, ZshComplete

from ..terminal import output

_SHELLS: Final = {"bash": BashComplete, "zsh": ZshComplete, "fish": FishComplete}


@click.command("completion", help="Print a shell completion script.")
@click.argument("shell", type=click.Choice(list(_SHELLS)))
@click.pass_context
def print_completion_script(context: click.Context, shell: str) -> None:
    script = _SHELLS[shell](context.find_root().command, {}, "heroctl", "_HEROCTL_COMPLETE")
    output.print_line(script.source())


command = print_completion_script
