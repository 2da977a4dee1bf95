"""`heroctl version`: show the program version and those that determine compatibility."""

from __future__ import annotations

import click

from heroctl_core.node.release_info import get_release_info

from ..terminal import output

_COMPONENTS = ("python", "pysyncobj", "protocol", "command_schema", "state_machine")


@click.command("version", help="Show version information.")
@output.output_option
def command() -> None:
    versions = get_release_info()
    output.emit(versions, text=lambda: _print_versions(versions))


def _print_versions(versions: dict[str, str | int]) -> None:
    output.line(f"heroctl {versions['version']}")
    for name in _COMPONENTS:
        output.line(f"{name.replace('_', ' '):<14}  {versions[name]}")
