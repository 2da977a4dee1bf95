"""What the client of asyncio stands on. blocking/backend.py has the same names for threads."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from .. import local_socket
from ..dialing import Target
from ..forks import count

if TYPE_CHECKING:
    from ssl import SSLContext

_READ_BYTES: Final = 65536

sleep = asyncio.sleep


def home() -> object:
    """Where connections belong: nobody may use them in another process or event loop."""
    return count(), asyncio.get_running_loop()


class Stream:
    """An open connection. Its calls raise OSError, as TimeoutError. One task, but for `hang_up`.

    It has no StreamWriter: one that is forgotten closes its transport, and in a fork it would take
    the connection out of the parent's loop, too.
    """

    def __init__(self, reader: asyncio.StreamReader, transport: asyncio.Transport) -> None:
        self._reader, self._transport = reader, transport

    async def send(self, data: bytes, _timeout_s: float) -> None:
        """Sent by the loop, as fast as the node reads."""
        self._transport.write(data)

    async def receive(self, timeout_s: float) -> bytes:
        """What comes next; nothing when the other side has ended."""
        async with asyncio.timeout(timeout_s):
            return await self._reader.read(_READ_BYTES)

    def hang_up(self) -> None:
        """Ends it at once. A task that waits here gets an end."""
        self._transport.abort()

    close = hang_up


async def dial(target: Target, context: SSLContext | None, timeout_s: float) -> Stream:
    """A connection, its TLS handshake included; OSError."""
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader()
    connect = partial(loop.create_connection, lambda: asyncio.StreamReaderProtocol(reader))
    async with asyncio.timeout(timeout_s):
        if target.is_local:
            sock = local_socket.connect(target.socket_path, timeout_s)  # the kernel does it at once
            transport, _ = await connect(sock=sock)
        else:
            host, port = target.host_and_port
            transport, _ = await connect(host, port, ssl=context)
        return Stream(reader, transport)


class Slots:
    """So many at a time."""

    def __init__(self, most: int) -> None:
        self._free = asyncio.Semaphore(most)

    async def take(self, timeout_s: float) -> None:
        """Waits for one; TimeoutError."""
        if self._free.locked():
            async with asyncio.timeout(timeout_s):
                await self._free.acquire()
        else:
            await self._free.acquire()

    def give(self) -> None:
        """One is free again."""
        self._free.release()
