"""`heroctl ingress write`: keep the configuration of nginx or Caddy in line with the routes."""

from __future__ import annotations

import shlex
import signal
from contextlib import suppress
from pathlib import Path

import click

from heroctl_core import Invalid, NotApplied, Unreachable, UsageError

from ..cluster import connection
from ..terminal import output, signals

_PORT = click.IntRange(1, 65535)


@click.command(
    "write",
    help="Configure nginx or Caddy from the routes. This writes the routes and their healthy "
    "replicas to FILE, and keeps it up to date until stopped. FILE.json remembers them, so that a "
    "restore removes no route.",
)
@click.argument("proxy", type=click.Choice(["nginx", "caddy"]))
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@click.option(
    "--reload", metavar="COMMAND", default="",
    help="Run this command, without a shell, after each change of FILE.",
)  # fmt: skip
@click.option("--once", is_flag=True, help="Write FILE once and exit.")
@click.option("--bind", metavar="IP", help="The address on which the proxy listens (default: all).")
@click.option("--http-port", type=_PORT, default=80, show_default=True, help="For plain routes.")
@click.option("--https-port", type=_PORT, default=443, show_default=True, help="For TLS routes.")
@connection.add_connection_options
def write_ingress(
    addr: str | None,
    proxy: str,
    file: Path,
    *,
    reload: str,
    once: bool,
    bind: str | None,
    http_port: int,
    https_port: int,
) -> None:
    """Write a proxy's configuration once, or until a signal arrives."""
    from heroctl_core.orchestration import IngressWriter, Listeners

    from ..terminal import logs

    try:
        listeners = Listeners(bind, http_port, https_port)
    except Invalid as error:
        raise UsageError(f"--bind {error.message}") from None
    if not file.name:
        raise UsageError("FILE is empty", hint="name the file that the proxy includes")
    if http_port == https_port:
        raise UsageError("--http-port and --https-port must differ")
    try:
        command = shlex.split(reload)
    except ValueError as error:
        raise UsageError(f"--reload is not a valid command line: {error}") from None
    with connection.connect(addr) if once else connection.build_service_client(addr) as client:
        writer = IngressWriter(client, proxy, file, listeners, command)
        if once:
            writer.update()  # Without a log handler, warnings go to stderr as plain lines.
            result = {"proxy": proxy, "file": str(file)}
            output.print_result(result, text=lambda: output.print_line(f"wrote {file}"))
            return
        signal_queue = signals.create_signal_queue(signal.SIGINT, signal.SIGTERM)
        with logs.server_logging():
            # A missing permission, directory or command ends the program; an outage does not.
            with suppress(NotApplied, Unreachable):
                writer.update()
            with writer.start():
                signal_queue.get()
