"""A cheap load generator: thousands of HTTP clients that send prepared requests from one thread."""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import Final, cast

import httptools

from heroctl_core.base.portable import raise_open_file_limit

DEADLINE_S: Final = 5.0  # A client gives up after this time, so a later response is useless.
_PAUSE_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Crowd:
    """`size` clients that each send one of `requests` every `interval_s`, or as soon as they may.

    The clients start evenly over `ramp_s`, after `delay_s`. They give up after `deadline_s`, and
    then wait for _PAUSE_S. They obey Retry-After. `event` is counted in the responses.
    """

    requests: Sequence[bytes]
    size: int
    interval_s: float = 0.0
    ramp_s: float = 1.0
    delay_s: float = 0.0
    deadline_s: float = DEADLINE_S
    event: bytes = b""


def build_request(method: str, path: str, *documents: object, token: str = "") -> bytes:
    """Encode a request whose body is the JSON `documents`, one per line."""
    body = "\n".join(map(json.dumps, documents))
    head = f"{method} {path} HTTP/1.1\r\nHost: node\r\n"
    if token:
        head += f"Authorization: Bearer {token}\r\n"
    if documents:
        head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
    return f"{head}\r\n{body}".encode()


class _Caller(asyncio.Protocol):
    """One client. It uses callbacks, because a task would double the cost of a request."""

    def __init__(self, address: str, crowd: Crowd, number: int, counts: Counter[str]) -> None:
        self._address = address
        self._crowd = crowd
        self._counts = counts
        self._requests = cycle(crowd.requests[number % len(crowd.requests) :: crowd.size])
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._retry_after_s = _PAUSE_S
        self._sent_s: float | None = None
        self._loop.call_later(crowd.delay_s + crowd.ramp_s * number / crowd.size, self._send)

    def _send(self) -> None:
        if self._transport is None:
            host, port = self._address.split(":")
            connecting = self._loop.create_connection(lambda: self, host, int(port))
            self._task = self._loop.create_task(connecting)
            self._task.add_done_callback(self._handle_connect_result)
        else:
            self._sent_s = self._loop.time()
            self._counts["sent"] += 1
            self._transport.write(next(self._requests))

    def _handle_connect_result(self, task: asyncio.Future[object]) -> None:
        if not task.cancelled() and task.exception():
            self._loop.call_later(_PAUSE_S, self._send)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._parser = httptools.HttpResponseParser(self)
        self._send()  # A node drops connections that stay silent while many others arrive.

    def connection_lost(self, _: Exception | None) -> None:
        self._transport = None
        if self._sent_s is not None:
            self._finish("failed", _PAUSE_S)

    def data_received(self, data: bytes) -> None:
        if self._crowd.event:
            self._counts["events"] += data.count(self._crowd.event)
            if self._transport and b"event: end" in data:  # A slow watcher reconnects.
                self._transport.abort()
        else:
            self._parser.feed_data(data)

    def on_header(self, name: bytes, value: bytes) -> None:
        """Remember how long the server asks this client to wait."""
        if name == b"Retry-After":
            self._retry_after_s = float(value)

    def on_message_complete(self) -> None:
        """Count the response, and schedule the next request."""
        status = self._parser.get_status_code()
        sent_s = self._sent_s or 0.0
        if status == 200:
            self._finish("served", sent_s + self._crowd.interval_s - self._loop.time())
        else:
            self._finish("refused" if status == 429 else "failed", self._retry_after_s)

    def _finish(self, outcome: str, pause_s: float) -> None:
        self._sent_s = None
        self._counts[outcome] += 1
        self._loop.call_later(pause_s, self._send)

    def give_up_if_late(self, now_s: float) -> None:
        """Close the connection if the response is overdue."""
        if self._transport and self._sent_s and now_s - self._sent_s > self._crowd.deadline_s:
            self._transport.abort()


def run_crowds(
    address: str, crowds: Sequence[Crowd], warm_up_s: float, seconds: float, server_pid: int
) -> dict[str, float]:
    """Run the crowds, and return the rates of the first one's outcomes and of all events.

    The result also has the cores that the server and this process used. Run this in a process of
    its own, which then closes all connections by exiting.
    """
    raise_open_file_limit()
    counts = [Counter[str]() for _ in crowds]

    def read_totals() -> Counter[str]:
        cpu_s = {"server": time.clock_gettime((~server_pid << 3) | 2), "own": time.process_time()}
        totals = {**counts[0], "events": sum(count["events"] for count in counts), **cpu_s}
        return Counter({**totals, "seconds": time.monotonic()})

    async def run_for(callers: Sequence[_Caller], duration_s: float) -> Counter[str]:
        until_s = time.monotonic() + duration_s
        while (left_s := until_s - time.monotonic()) > 0:
            await asyncio.sleep(min(left_s, 0.25))
            now_s = time.monotonic()
            for caller in callers:
                caller.give_up_if_late(now_s)
        return read_totals()

    async def measure() -> dict[str, float]:
        callers = [
            _Caller(address, crowd, number, count)
            for crowd, count in zip(crowds, counts, strict=True)
            for number in range(crowd.size)
        ]
        before = await run_for(callers, warm_up_s)
        change = await run_for(callers, seconds) - before
        keys = ("sent", "served", "refused", "failed", "events", "server", "own")
        return {key: change[key] / change["seconds"] for key in keys}

    return asyncio.run(measure())
