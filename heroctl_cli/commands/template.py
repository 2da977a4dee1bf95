"""`heroctl template`: render a file with secrets and settings, and keep it current."""

from __future__ import annotations

import signal
import stat
import subprocess
import sys
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

import click

from heroctl_core.errors import HeroctlError, UsageError
from heroctl_core.toolkit.documents import read_text_file
from heroctl_core.toolkit.files import wrap_os_errors, write_atomic

from ..cluster import connection
from ..terminal import output
from ..values.changes import ChangeMonitor
from ..values.outages import FirstReader, add_outage_options
from ..values.selection import Selector, StoredValue, read_values
from ..values.templates import ValueTemplate


@dataclass(slots=True)
class _Target:
    """The rendered file, and the command that must succeed after each change to it."""

    path: Path
    follow_up: str | None
    is_follow_up_due: bool = False

    def update(self, content: bytes) -> bool:
        """Write the file unless it is current, and return whether it was written."""
        with wrap_os_errors(self.path):
            is_current = (
                self.path.is_file()
                and stat.S_IMODE(self.path.stat().st_mode) == 0o600
                and self.path.read_bytes() == content
            )
        if not is_current:
            write_atomic(self.path, content)
            self.is_follow_up_due = True
        return not is_current

    def run_follow_up(self) -> None:
        """Run the --then command if the file has changed since it last succeeded."""
        if self.follow_up and self.is_follow_up_due:
            # The shell sees only the operator's own text, never a value.
            code = subprocess.call(["/bin/sh", "-c", self.follow_up], stdout=sys.stderr)
            if code:
                raise HeroctlError(f"{self.path} was written, but --then exited with code {code}")
        self.is_follow_up_due = False


@click.command(
    "template",
    help="Render the Jinja2 template FILE, which can call secret(NAME), setting(NAME), "
    "secrets(PREFIX) and settings(PREFIX). All values come from one revision.",
)
@click.argument("file", type=click.Path())
@click.option(
    "--to", "path", required=True, type=click.Path(path_type=Path), metavar="FILE",
    help="The file to write, atomically and with mode 600.",
)  # fmt: skip
@click.option("--watch", is_flag=True, help="Keep running, and render again when a value changes.")
@click.option("--then", metavar="COMMAND", help="A shell command to run after the file changes.")
@connection.add_connection_options
@add_outage_options
def command(reader: FirstReader, file: str, path: Path, then: str | None, *, watch: bool) -> None:
    template = ValueTemplate(read_text_file(file), file)
    if path.exists() and path.samefile(file):
        raise UsageError("--to would overwrite the template")
    target = _Target(path, then)
    monitor = ChangeMonitor(reader.open_client)

    def read(selectors: Collection[Selector]) -> list[StoredValue]:
        with reader.open_client() as client:
            return read_values(client, selectors)

    def refresh(*, is_first: bool = False) -> None:
        is_written = target.update(template.render(reader.read if is_first else read))
        if is_written or is_first:
            text = f"{path}: {'written' if is_written else 'unchanged'}"
            output.print_stream_item(
                {"file": str(path), "written": is_written}, text=lambda _: text
            )
        if watch:
            monitor.select(template.selectors)
        target.run_follow_up()

    refresh(is_first=True)
    if watch:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        monitor.run(refresh, f"cannot update {path}")
