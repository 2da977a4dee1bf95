"""Programs that the upgrade test runs on both releases.

Run one as `upgrade_programs.py node|clients RECORDS [SERVER_YAML]`. It appends a line of JSON to
the file RECORDS for each acknowledged write, and exits at SIGTERM or its first error. At SIGUSR1,
a node stops writing but keeps running.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count
from typing import Any

import heroctl_core
from heroctl_core import (
    CallStamp,
    Client,
    ControlPlane,
    NotApplied,
    OutcomeUnknown,
    TypedExtension,
    new_request_id,
)
from heroctl_core.orchestration import Scheduler

TOTAL = "total"
STAMPED = "call/stamped"  # This writer's calls read the revision, so the leader runs them.
STOPPED_WRITING = "the program has stopped writing"
_SIGNALS = {signal.SIGTERM, signal.SIGUSR1}
_PAUSE_S = 0.1  # between the writes of one thread
_TIMEOUT_S = 90  # A busy machine may need more than a client's default.


@dataclass
class Book:
    key: str


@dataclass
class CountBookings:
    """Ask for a result with the revision, which is possible only after the upgrade."""


@dataclass
class Tally:
    calls: int
    revision: int | None = None


def apply(rows: Mapping[str, Tally], command: Book | CountBookings, stamp: CallStamp) -> Any:
    """Count the calls for each key and in total, so that a repeated or lost call shows."""
    if isinstance(command, CountBookings):
        return heroctl_core.Reply({}, [rows[TOTAL].calls, stamp.revision])
    revision = stamp.revision if command.key.startswith(STAMPED) else None
    return {key: Tally(rows.get(key, Tally(0)).calls + 1, revision) for key in (command.key, TOTAL)}


LEDGER = TypedExtension("ledger", apply, command_type=Book | CountBookings, row_type=Tally)


def write_until_signal(records: str, writers: Mapping[str, Callable[[str], Any]]) -> int:
    """Call each writer with new keys on its own thread, and return the signal that ends this."""
    is_stopped = threading.Event()

    def repeat(name: str) -> None:
        for number in count():
            key = f"{name}/{os.getpid()}-{number}"
            began_s = time.time()
            revision = writers[name](key).revision
            with open(records, "a") as file:
                file.write(json.dumps([key, revision, began_s, time.time()]) + "\n")
            if is_stopped.wait(_PAUSE_S):
                return

    def stop_on_error(future: Future[None]) -> None:
        if future.exception():
            os.kill(os.getpid(), signal.SIGTERM)

    with ThreadPoolExecutor(len(writers)) as pool:
        futures = [pool.submit(repeat, name) for name in writers]
        for future in futures:
            future.add_done_callback(stop_on_error)
        received = signal.sigwait(_SIGNALS)
        is_stopped.set()
    for future in futures:
        future.result()
    return received


def run_node(records: str, config_file: str) -> None:
    """Embed a node with the extension and the scheduler, and call the extension."""

    def book(key: str) -> Any:
        # Unlike a client, an embedded node leaves the retry after an election to its caller.
        request_id = new_request_id()
        end_s = time.monotonic() + _TIMEOUT_S
        while True:
            try:
                return LEDGER.bind(cp).call(Book(key), request_id=request_id)
            except (NotApplied, OutcomeUnknown) as error:
                if time.monotonic() > end_s:
                    raise
                print(f"retrying {key}: {error!r}", file=sys.stderr)

    with ControlPlane.open(config_file, extensions=[LEDGER]) as cp, Scheduler(cp):
        if write_until_signal(records, {f"call/{cp.config.node.name}": book}) == signal.SIGUSR1:
            print(STOPPED_WRITING, file=sys.stderr)
            signal.sigwait(_SIGNALS)


def run_clients(records: str) -> None:
    """Write settings, call the extension, and write under one lock, all without a retry loop."""

    def put(key: str) -> Any:
        return cp.settings.put(key, key, expect=0)  # A second application would be a conflict.

    def put_under_lock(key: str) -> Any:
        return cp.transaction([cp.settings.put_command(key, key, expect=0)], under=lock)

    def book(key: str) -> Any:
        return LEDGER.bind(cp).call(Book(key))

    with Client().within(_TIMEOUT_S) as cp, cp.lock("holder", ttl_s=30, strict=True) as lock:
        cp.settings.put("client-version", heroctl_core.__version__)
        # Concurrent puts travel in batches.
        writers = {f"write/client-{number}": put for number in range(3)}
        writers |= {"write/holder": put_under_lock, "call/client": book, STAMPED: book}
        write_until_signal(records, writers)


if __name__ == "__main__":
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    {"node": run_node, "clients": run_clients}[sys.argv[1]](*sys.argv[2:])
