"""I/O primitives of the asyncio client. blocking/backend.py has the same names for threads."""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ...base import portable
from ...base.threads.forks import detect_fork
from .. import local_socket
from ..dialing import NodeAddress, SocketAddresses

if TYPE_CHECKING:
    from concurrent.futures import Future
    from ssl import SSLContext

_READ_BYTES: Final = 65536
_QUEUED_BYTES_MAX: Final = 4 * 1024 * 1024
_DRAIN_POLL_S: Final = 0.005

sleep = asyncio.sleep


def get_connection_owner() -> object:
    """Return an identity of the current process and event loop, which own their connections."""
    return detect_fork(), asyncio.get_running_loop()


class SocketStream:
    """An open connection for one task. Its methods raise OSError, including TimeoutError.

    Other tasks may call only `abort`. There is no StreamWriter, because a discarded one closes its
    transport, which after a fork would also remove the connection from the parent's event loop.
    """

    def __init__(self, reader: asyncio.StreamReader, transport: asyncio.Transport) -> None:
        self._reader = reader
        self._transport = transport
        self._socket: socket.socket = transport.get_extra_info("socket")

    def queue(self, data: bytes) -> None:
        """Queue `data`, which is sent in the background."""
        self._transport.write(data)

    async def drain(self, timeout_s: float) -> None:
        """Wait while so much is queued that an upload would fill the memory."""
        if self._is_backlogged():
            async with asyncio.timeout(timeout_s):
                while self._is_backlogged():
                    await asyncio.sleep(_DRAIN_POLL_S)

    def _is_backlogged(self) -> bool:
        transport = self._transport
        return not transport.is_closing() and transport.get_write_buffer_size() > _QUEUED_BYTES_MAX

    async def receive(self, timeout_s: float) -> bytes:
        """Return the next bytes, or empty bytes if the peer has closed the connection."""
        async with asyncio.timeout(timeout_s):
            return await self._reader.read(_READ_BYTES)

    def get_ack_age_s(self) -> float:
        """Return the seconds since the peer last acknowledged data, or infinity if unknown."""
        info = portable.get_tcp_info(self._socket)
        return math.inf if info is None else info.ack_age_s

    def abort(self) -> None:
        """Close the connection and drop unsent data. A waiting task sees end-of-file."""
        if not self._transport.is_closing():
            portable.drop_unsent_on_close(self._socket)
        self.close()

    def close(self) -> None:
        """Close the connection immediately."""
        self._transport.abort()


async def wait_for_thread(future: Future[Any], timeout_s: float) -> None:
    """Wait a limited time for the future of a thread, which keeps running."""
    with suppress(OSError):  # The caller finds the outcome in the future.
        async with asyncio.timeout(timeout_s):
            await asyncio.wrap_future(future)


async def dial(
    target: NodeAddress, addresses: SocketAddresses, context: SSLContext | None, timeout_s: float
) -> SocketStream:
    """Connect to one of the `addresses` of `target`, including TLS, or raise OSError."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    connect = partial(loop.create_connection, lambda: asyncio.StreamReaderProtocol(reader))
    until_s = loop.time() + timeout_s
    if target.is_local:
        # The kernel completes this immediately.
        sock = local_socket.connect(target.socket_path, timeout_s)
    else:
        sock = await _connect_tcp(addresses, until_s)
    async with asyncio.timeout_at(until_s):
        host = None if context is None else target.host_and_port[0]
        transport, _ = await connect(sock=sock, ssl=context, server_hostname=host)
    return SocketStream(reader, transport)


async def _connect_tcp(addresses: SocketAddresses, until_s: float) -> socket.socket:
    """Try each address in turn, dividing the remaining time among them."""
    loop = asyncio.get_running_loop()
    untried = list(addresses)
    while True:
        family, kind, protocol, _, address = untried.pop(0)
        try:
            with ExitStack() as on_failure:
                sock = on_failure.enter_context(socket.socket(family, kind, protocol))
                sock.setblocking(False)
                async with asyncio.timeout((until_s - loop.time()) / (len(untried) + 1)):
                    await loop.sock_connect(sock, address)
                on_failure.pop_all()
                return sock
        except OSError:
            if not untried:
                raise


class RequestSlots:
    """A semaphore with a timeout, which limits the number of concurrent requests."""

    def __init__(self, count: int) -> None:
        self._free = asyncio.Semaphore(count)

    async def acquire(self, timeout_s: float) -> None:
        """Wait for a free slot, or raise TimeoutError."""
        if self._free.locked():
            async with asyncio.timeout(timeout_s):
                await self._free.acquire()
        else:
            await self._free.acquire()

    def release(self) -> None:
        """Release a slot."""
        self._free.release()


class Gate:
    """A signal for which one task waits once. It stays open after `open`."""

    __slots__ = ("_opened",)

    def __init__(self) -> None:
        self._opened: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def open(self) -> None:
        """Let the waiting task continue."""
        self._resolve(True)

    async def wait(self, timeout_s: float) -> bool:
        """Wait until the gate is open, and return False if the time ran out first."""
        timer = self._opened.get_loop().call_later(timeout_s, self._resolve, False)
        try:
            return await self._opened
        finally:
            timer.cancel()

    async def wait_for_worker(self, _timeout_s: float) -> bool:
        """Wait until a worker opens the gate, and return True.

        The waiting task cannot block a worker, and `Workers` reports one that was canceled. A timer
        would therefore never fire, and is too expensive to set for each write.
        """
        return await self._opened

    def _resolve(self, is_open: bool) -> None:
        if not self._opened.done():
            self._opened.set_result(is_open)


async def resume_in_turn(gates: list[Gate], _timeout_s: float) -> None:
    """Open the gates, and wait until their tasks have resumed, which takes one iteration."""
    for gate in gates:
        gate.open()
    await asyncio.sleep(0)


class Workers:
    """Runs functions in background tasks."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()  # The loop holds only weak references.

    def start(
        self, work: Callable[[], Coroutine[Any, Any, None]], on_abort: Callable[[], None]
    ) -> None:
        """Start `work`, and call `on_abort` if it fails or is canceled, even before it begins."""

        def finish(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if task.cancelled() or task.exception() is not None:
                on_abort()
            if not task.cancelled():
                task.result()  # The loop logs an unexpected error.

        loop = asyncio.get_running_loop()
        # An eager task factory would run `work` before the caller has finished setting it up.
        task = asyncio.Task(work(), loop=loop, name="heroctl-client")
        self._tasks.add(task)
        task.add_done_callback(finish)

    def cancel(self) -> None:
        """Cancel the work that is in progress."""
        for task in self._tasks:
            task.cancel()


def create_future() -> asyncio.Future[Any]:
    """Return a future for the caller."""
    return asyncio.get_running_loop().create_future()


def start_future(future: asyncio.Future[Any]) -> bool:
    """Return whether the work of a future may start, because it has not been canceled."""
    return not future.cancelled()
