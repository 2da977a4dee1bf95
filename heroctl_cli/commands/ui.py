"""`heroctl ui`: the console, in the browser of who types it."""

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

from heroctl_core.base.files import write_atomic
from heroctl_core.errors import HeroctlError

from ..cluster import connection
from ..terminal import output, signals, streams

_LOOK_S: Final = 1.0
_LEADS_ON: Final = (
    '<!doctype html><title>HeroCtl</title><meta http-equiv="refresh" content="0; url={}">'
)


@click.command("ui", help="Show the cluster in the browser, with your rights, until Ctrl-C.")
@click.option("--port", type=click.IntRange(1, 65_535), help="Of 127.0.0.1; without it a free one.")
@connection.online
def command(addr: str | None, port: int | None) -> None:
    from ..console import web  # loads what other commands do not need

    came = signals.queue_of(signal.SIGTERM, signal.SIGINT)
    with web.serve_console(connection.connects(addr), port or 0) as link:
        output.emit({"link": link}, text=lambda: output.line(link))
        with _browser(link):
            output.say("Ctrl-C ends it")
            while signals.next_of(came, _LOOK_S) is None and streams.has_reader():
                pass  # a terminal that is gone, as that of ssh, ends it too


@contextmanager
def _browser(link: str) -> Iterator[None]:
    """Opens the link where there is a screen, by a file that leads on to it and is gone behind the
    block: everybody on the machine sees with which address a browser is started."""
    with ExitStack() as stack:
        if _has_screen():
            try:
                # In the home folder: a browser in a sandbox sees no other, and nothing hidden.
                made = TemporaryDirectory(prefix="heroctl-", dir=Path.home())
                page = Path(stack.enter_context(made), "console.html")
                write_atomic(page, _LEADS_ON.format(link).encode())
                webbrowser.open(page.as_uri())
            except (OSError, HeroctlError) as error:  # the link is on the terminal, too
                output.say(f"no browser was opened: {error}")
        yield


def _has_screen() -> bool:
    """Whether a browser has a window to open; one in the terminal would take this command's."""
    return any(os.environ.get(name) for name in ("DISPLAY", "WAYLAND_DISPLAY"))
