"""The option `--dest`, which selects one backup destination."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from . import stored_names

if TYPE_CHECKING:
    pass


dest_option = click.option(
    "--dest", metavar="NAME|all", default="all", show_default=True,
    help="Backup destination to use.", shell_complete=stored_names.complete_destination_name,
)  # fmt: skip


def select_destination(dest: str) -> str | None:
    return None if dest == "all" else dest
