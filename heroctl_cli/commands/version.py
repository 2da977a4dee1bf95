"""`heroctl version`: the version of this program, and of what decides whom it works with."""

from __future__ import annotations

import click

from heroctl_core.node.release_info import about

from ..terminal import output

_TOLD = ("python", "pysyncobj", "protocol", "command_schema", "state_machine")


@click.command("version", help="The version of this program.")
@output.output_option
def command() -> None:
    facts = about()
    output.emit(facts, text=lambda: _text(facts))


def _text(facts: dict[str, str | int]) -> None:
    output.line(f"heroctl {facts['version']}")
    for name in _TOLD:
        output.line(f"{name.replace('_', ' '):<14}  {facts[name]}")
