"""`heroctl ui`: serve the web console locally and open it in the user's browser."""

from __future__ import annotations

import os
import signal
import webbrowser
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from heroctl_core.base import portable
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.errors import HeroctlError

from ..cluster import connection
from ..terminal import output, signals, streams

_POLL_INTERVAL_S: Final = 1.0
_REDIRECT_PAGE: Final = (
    '<!doctype html><title>HeroCtl</title><meta http-equiv="refresh" content="0; url={}">'
)


@click.command("ui", help="Open the web console, with your permissions, until Ctrl-C is pressed.")
@click.option(
    "--port",
    type=click.IntRange(1, 65_535),
    help="Port to listen on at 127.0.0.1 (default: a free port).",
)
@connection.add_connection_options
def serve_console(addr: str | None, port: int | None) -> None:
    from ..console import web  # Imported here so that other commands start faster.

    signal_queue = signals.create_signal_queue(signal.SIGTERM, signal.SIGINT)
    connect = connection.build_client_factory(addr)
    with web.serve_console(connect, port or 0, connection.describe_selection(addr)) as link:
        output.print_result({"link": link}, text=lambda: output.print_line(link))
        with _open_in_browser(link):
            output.print_notice("press Ctrl-C to stop the console")
            while (
                signals.wait_for_signal(signal_queue, _POLL_INTERVAL_S) is None
                and streams.stdout_has_reader()
            ):
                pass  # Also stop when the terminal goes away, as when an SSH session ends.


@contextmanager
def _open_in_browser(link: str) -> Iterator[None]:
    """Open `link` in a browser if a graphical display is available.

    The browser is given a temporary redirect page, which is deleted after the block. Passing the
    link itself would expose it to every local user through the browser's command line.
    """
    with ExitStack() as stack:
        if _has_display():
            try:
                # A sandboxed browser can read only the home directory, and no hidden files in it.
                directory = TemporaryDirectory(prefix="heroctl-", dir=Path.home())
                page = Path(stack.enter_context(directory), "console.html")
                write_atomic(page, _REDIRECT_PAGE.format(link).encode())
                webbrowser.open(page.as_uri())
            except (OSError, RuntimeError, HeroctlError) as error:
                # RuntimeError means that there is no home. The link is also printed.
                output.print_notice(f"could not open a browser: {error}")
        yield


def _has_display() -> bool:
    """Check for a graphical display. A text browser would take over this terminal."""
    return not portable.IS_LINUX or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY")))


command = serve_console
