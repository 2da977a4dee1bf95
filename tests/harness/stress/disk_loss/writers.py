"""The threads that write to one start of a node, through every path that its host has."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Final

from heroctl_core import Client

from .ledger import Ledger
from .machine import Host, Machine
from .operations import EXTENSION, SETTINGS, Operation, Outcome, call_api
from .paths import run_command_line, send_http_request, send_to_service

_THREADS_PER_PATH: Final = 2
_PAUSE_S: Final = 0.02
_REPEAT_PAUSE_S: Final = 0.1
_CLIENT_TIMEOUT_S: Final = 1.0  # After a kill, the next start waits until the client gives up.


@dataclass(frozen=True, slots=True)
class _Writer:
    path: str
    send: Callable[[Operation], Outcome]
    table: str = SETTINGS
    has_request_id: bool = True
    is_early: bool = False  # Whether it writes before the node serves. That slows down a start.


class Writers(ExitStack):
    """The writers of one start. Kill the node before the block ends, which waits for them.

    Attributes:
        service_channels: The sockets from which the service must read its operations.
    """

    def __init__(self, machine: Machine, ledger: Ledger, start: int) -> None:
        super().__init__()
        self.service_channels: list[socket.socket] = []
        self._ledger = ledger
        self._start = start
        self._stopping = threading.Event()
        self._threads: list[Future[None]] = []
        command_line = partial(run_command_line, machine.socket_path, self._stopping)
        self._writers = [_Writer("command line", command_line, has_request_id=False)]
        http = partial(send_http_request, machine.socket_path)
        client = self.enter_context(Client(f"unix:{machine.socket_path}", fail_fast=True))
        for number in range(_THREADS_PER_PATH):
            self._writers.append(
                _Writer("Client", partial(call_api, client.within(_CLIENT_TIMEOUT_S)))
            )
            self._writers.append(_Writer("HTTP", http, is_early=number == 0))
            if machine.host is not Host.SERVER:
                self._add_service_writer("own calls", SETTINGS)
                self._add_service_writer("extension calls", EXTENSION)

    @property
    def paths(self) -> set[str]:
        return {writer.path for writer in self._writers}

    def start(self) -> None:
        """Start the threads."""
        pool = ThreadPoolExecutor(len(self._writers))
        self.callback(self.raise_error)
        self.enter_context(pool)
        self.callback(self._stopping.set)
        self._threads = [pool.submit(self._write, writer) for writer in self._writers]

    def raise_error(self) -> None:
        """Raise the error that has ended a writer, if any."""
        for thread in self._threads:
            if thread.done():
                thread.result()

    def _add_service_writer(self, path: str, table: str) -> None:
        ours, theirs = map(self.enter_context, socket.socketpair())
        self.service_channels.append(theirs)
        send = partial(send_to_service, ours)
        self._writers.append(_Writer(path, send, table, is_early=True))

    def _write(self, writer: _Writer) -> None:
        while not self._stopping.wait(_PAUSE_S):
            if not (writer.is_early or self._ledger.has_served(self._start)):
                continue
            write = self._ledger.begin_write(writer.path, writer.table, self._start)
            outcome = writer.send(write.operation)
            # The answer to a repeated request acknowledges the write too.
            while outcome is Outcome.UNKNOWN and self._may_repeat(writer):
                outcome = writer.send(write.operation)
            if outcome is not Outcome.UNKNOWN:
                self._ledger.record_answer(write, outcome)

    def _may_repeat(self, writer: _Writer) -> bool:
        return writer.has_request_id and not self._stopping.wait(_REPEAT_PAUSE_S)
