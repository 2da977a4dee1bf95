"""What the blocking client stands on: sockets, locks and threads. aio/backend.py has the same names
for asyncio; everything else is made from there by scripts/make_blocking.py."""

from __future__ import annotations

import socket
import threading
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from .. import local_socket
from ..dialing import Target
from ..forks import count
from ..threads import begun

if TYPE_CHECKING:
    from ssl import SSLContext

_READ_BYTES: Final = 65536

sleep = time.sleep


def home() -> object:
    """Where connections belong: nobody may use them in another process."""
    return count()


class Stream:
    """An open connection. Its calls raise OSError, as TimeoutError. For one thread."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def send(self, data: bytes, timeout_s: float) -> None:
        """Returns when the system has taken it."""
        self._socket.settimeout(timeout_s)
        self._socket.sendall(data)

    def receive(self, timeout_s: float) -> bytes:
        """What comes next; nothing when the other side has ended."""
        self._socket.settimeout(max(timeout_s, 0.001))  # 0 would not wait, and fail otherwise
        return self._socket.recv(_READ_BYTES)

    def __del__(self) -> None:
        self._socket.close()  # without a word: in a fork it is the parent's

    def hang_up(self) -> None:
        """Ends it at once; a thread that waits here gets an end. Any thread."""
        with suppress(OSError):  # the other side was faster
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Nobody uses it any more."""
        self._socket.close()


def dial(target: Target, context: SSLContext | None, timeout_s: float) -> Stream:
    """A connection, its TLS handshake included; OSError."""
    if target.is_local:
        return Stream(local_socket.connect(target.socket_path, timeout_s))
    until_s = time.monotonic() + timeout_s
    host, port = target.host_and_port
    sock = _connect(host, port, until_s)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            sock.settimeout(max(until_s - time.monotonic(), 0.001))
            sock = context.wrap_socket(sock, server_hostname=host)
    except BaseException:
        sock.close()
        raise
    return Stream(sock)


def _connect(host: str, port: int, until_s: float) -> socket.socket:
    """A connection to one of the addresses of a host; they share the time."""
    look_up = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
    try:
        found = look_up(flags=socket.AI_NUMERICHOST)
    except socket.gaierror:  # a name, for which the system may search half a minute
        try:
            found = begun(look_up).result(until_s - time.monotonic())
        except TimeoutError:
            raise TimeoutError("its name was not looked up in time") from None
    while True:
        family, kind, protocol, _, address = found.pop(0)
        sock = socket.socket(family, kind, protocol)
        try:
            sock.settimeout(max((until_s - time.monotonic()) / (len(found) + 1), 0.001))
            sock.connect(address)
            return sock
        except OSError:
            sock.close()
            if not found:
                raise


class Slots:
    """So many at a time."""

    def __init__(self, most: int) -> None:
        self._free = threading.Semaphore(most)

    def take(self, timeout_s: float) -> None:
        """Waits for one; TimeoutError."""
        if not self._free.acquire(timeout=timeout_s):
            raise TimeoutError("timed out")

    def give(self) -> None:
        """One is free again."""
        self._free.release()
