"""`heroctl version`: show the versions of the program, its protocol and its formats."""

from __future__ import annotations

import click

from heroctl_core.node.release_info import get_release_info

from ..terminal import output

_COMPONENTS = ("python", "pysyncobj", "protocol", "command_schema", "state_machine")


@click.command("version", help="Show version information.")
@output.add_output_option
def show_version() -> None:
    versions = get_release_info()
    output.print_result(versions, text=lambda: _print_versions(versions))


def _print_versions(versions: dict[str, str | int]) -> None:
    output.print_line(f"heroctl {versions['version']}")
    for name in _COMPONENTS:
        output.print_line(f"{name.replace('_', ' '):<14}  {versions[name]}")


command = show_version
