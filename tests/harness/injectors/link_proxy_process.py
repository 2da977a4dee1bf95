"""Run a LinkProxy in its own process.

In a process with a hundred busy client threads, the proxy waits so long for the GIL that the nodes
redial faster than it accepts. The clients then retry even more, and the outage never ends.
"""

from __future__ import annotations

import multiprocessing
import os
import threading
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from multiprocessing.connection import Connection

from .link_proxy import LinkProxy, Pids


class LinkProxyProcess:
    """A handle with the methods of LinkProxy. Use it from one thread."""

    can_reset = True

    def __init__(self, targets: Mapping[str, str], pids: Pids) -> None:
        context = multiprocessing.get_context("spawn")
        self._commands, child_commands = context.Pipe()
        lookups, child_lookups = context.Pipe()
        arguments = (dict(targets), child_commands, child_lookups)
        self._process = context.Process(target=_run_proxy, args=arguments, daemon=True)
        with child_commands, child_lookups:
            self._process.start()
        self._thread = threading.Thread(target=_serve_pids, args=(lookups, pids), daemon=True)
        self._thread.start()
        self.addresses: dict[str, str] = self._commands.recv()

    def cut(self, sources: Iterable[str], targets: Iterable[str]) -> None:
        self._call("cut", list(sources), list(targets))

    def add_delay(self, sources: Iterable[str], targets: Iterable[str], delay_s: float) -> None:
        self._call("add_delay", list(sources), list(targets), delay_s)

    def heal(self) -> None:
        self._call("heal")

    def reset(self) -> None:
        self._call("reset")

    def close(self) -> None:
        self._commands.close()
        self._process.join()
        self._thread.join()

    def _call(self, method: str, *arguments: object) -> None:
        self._commands.send((method, arguments))
        self._commands.recv()


def _serve_pids(lookups: Connection, pids: Pids) -> None:
    with lookups, suppress(EOFError):
        while True:
            lookups.recv()
            lookups.send(dict(pids()))


def _run_proxy(targets: Mapping[str, str], commands: Connection, lookups: Connection) -> None:
    """Execute commands until the parent closes the pipe or dies."""
    os.setsid()  # After Ctrl-C, the nodes still need their network to stop cleanly.

    def fetch_pids() -> Mapping[int, str]:
        lookups.send(None)
        return dict(lookups.recv())

    with closing(LinkProxy(targets, fetch_pids)) as proxy, suppress(EOFError):
        commands.send(proxy.addresses)
        while True:
            method, arguments = commands.recv()
            commands.send(getattr(proxy, method)(*arguments))
