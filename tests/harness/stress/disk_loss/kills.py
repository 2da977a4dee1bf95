"""Kill one node again and again, and check its rows after each recovery."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Final

from heroctl_core import Client
from heroctl_core.errors import HeroctlError
from tests.harness.polling import DEADLINE_S, wait

from .flaky_bucket import FlakyBucket
from .ledger import Ledger
from .machine import Host, Machine
from .operations import UNANSWERED, read_rows
from .writers import Writers

DURING_START: Final = "during a start"
DURING_WRITES: Final = "during writes"
_START_KILL_SHARE: Final = 0.3
_WRITING_MAX_S: Final = 2.0
_POLL_S: Final = 0.01
_READ_EVERY_S: Final = 0.1
_FIRST_START_REQUESTS: Final = 25  # About as many as a first start makes.


class NodeFailure(Exception):
    """The node has not recovered by itself, or has exited."""


class KillRun:
    """The kills of one node.

    Attributes:
        ledger: The writes, and which of them are lost.
        kills: The number of kills, by their moment.
        paths: The paths through which the node was sent writes.
    """

    def __init__(
        self, machine: Machine, bucket: FlakyBucket, rng: Random, cancelled: threading.Event
    ) -> None:
        self.machine = machine
        self.bucket = bucket
        self.ledger = Ledger(Random(rng.random()))
        self.kills = Counter[str]()
        self.paths = set[str]()
        self._rng = rng
        self._cancelled = cancelled
        self._start = 0
        self._start_requests = _FIRST_START_REQUESTS  # Those of the last complete start.

    def run(self, kill_count: int) -> None:
        """Kill the node `kill_count` times, and check the last recovery too.

        Raises:
            NodeFailure: The node needs an operator, or has exited.
        """
        start_kills = round(kill_count * _START_KILL_SHARE)
        moments = [DURING_START] * start_kills + [DURING_WRITES] * (kill_count - start_kills)
        self._rng.shuffle(moments)
        for moment in moments:
            with self._run_node() as writers:
                if moment == DURING_START:
                    self._wait_for_part_of_start(writers)
                else:
                    self._check_recovery(writers)
                    self._write_for_a_while(writers)
                # A start can be shorter than the previous one.
                has_started = self.ledger.has_acknowledged(self._start)
            self.kills[DURING_WRITES if has_started else DURING_START] += 1
            self.machine.discard_disk()
            wait(self.bucket.is_idle)  # On a busy machine, a request can outlast the short waits.
        with self._run_node() as writers:
            self._check_recovery(writers)

    @contextmanager
    def _run_node(self) -> Iterator[Writers]:
        self._start += 1
        self.machine.append_to_log(f"==> start {self._start}\n")
        self.bucket.requests.clear()
        with (
            Writers(self.machine, self.ledger, self._start) as writers,
            self.machine.run(writers.service_channels),
        ):
            self.paths = writers.paths
            writers.start()
            yield writers

    def _wait_for_part_of_start(self, writers: Writers) -> None:
        """Count requests instead of time, or most kills would only interrupt the imports."""
        count = self._rng.randint(1, self._start_requests)
        self._wait(
            lambda: len(self.bucket.requests) >= count or self.ledger.has_acknowledged(self._start),
            writers,
            "makes no progress",
        )

    def _check_recovery(self, writers: Writers) -> None:
        """Check the first rows that the node serves, and wait until it acknowledges a write."""
        self._wait(self._try_check_rows, writers, "does not serve reads")
        self._wait(lambda: self.ledger.has_acknowledged(self._start), writers, "answers no write")
        self._start_requests = len(self.bucket.requests)

    def _write_for_a_while(self, writers: Writers) -> None:
        self._wait(
            lambda: self.ledger.list_acknowledging_paths() == self.paths,
            writers,
            "does not answer on every path",
        )
        end_s = time.monotonic() + self._rng.uniform(0, _WRITING_MAX_S)
        self._wait(lambda: time.monotonic() >= end_s, writers, "is overdue")

    def _try_check_rows(self) -> bool:
        try:
            with self._open_client() as client:
                rows = read_rows(client, has_extension=self.machine.host is not Host.SERVER)
        except UNANSWERED:
            self._cancelled.wait(_READ_EVERY_S)
            return False
        if lost := self.ledger.check_rows(self._start, rows):
            operation = lost[0].operation
            print(
                f"{self.machine.host}: start {self._start} has lost {len(lost)} writes, such as "
                f"the {lost[0].kind} of {operation.table} {operation.key} in start {lost[0].start}",
                flush=True,
            )
        return True

    def _wait(self, condition: Callable[[], bool], writers: Writers, problem: str) -> None:
        end_s = time.monotonic() + DEADLINE_S
        while True:
            writers.raise_error()
            if (code := self.machine.exit_code) is not None:
                raise NodeFailure(f"start {self._start} has exited with {code}")
            if condition():
                return
            if time.monotonic() >= end_s:
                raise NodeFailure(f"start {self._start} {problem}: {self._describe_status()}")
            if self._cancelled.wait(_POLL_S):
                raise NodeFailure(f"start {self._start} was cancelled")

    def _describe_status(self) -> str:
        try:
            with self._open_client() as client:
                return "; ".join(client.status().warnings) or "its status has no warning"
        except HeroctlError as error:
            return str(error)

    def _open_client(self) -> Client:
        return Client(f"unix:{self.machine.socket_path}", fail_fast=True)
