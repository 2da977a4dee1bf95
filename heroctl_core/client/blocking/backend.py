"""I/O primitives of the blocking client. aio/backend.py has the same names for asyncio.

scripts/make_blocking.py generates the rest of this package, except coordination.py, from aio/.
"""

from __future__ import annotations

import socket
import threading
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from .. import local_socket
from ..dialing import NodeAddress
from ..forks import get_fork_count

if TYPE_CHECKING:
    from ssl import SSLContext

_READ_BYTES: Final = 65536

sleep = time.sleep


def get_connection_owner() -> object:
    """Return an identity of the current process, which owns its connections."""
    return get_fork_count()


class SocketStream:
    """An open connection for one thread. Its methods raise OSError, including TimeoutError."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def send(self, data: bytes, timeout_s: float) -> None:
        """Send `data`, blocking until the kernel has accepted all of it."""
        self._socket.settimeout(timeout_s)
        self._socket.sendall(data)

    def receive(self, timeout_s: float) -> bytes:
        """Return the next bytes, or empty bytes if the peer has closed the connection."""
        # A timeout of 0 would make the socket non-blocking, which raises a different error.
        self._socket.settimeout(max(timeout_s, 0.001))
        return self._socket.recv(_READ_BYTES)

    def __del__(self) -> None:
        self._socket.close()  # Do not shut it down: after a fork, the parent still uses it.

    def abort(self) -> None:
        """Abort the connection, so that a thread waiting on it sees end-of-file. Thread-safe."""
        with suppress(OSError):  # The peer has already closed it.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket, which no thread may still be using."""
        self._socket.close()


def dial(target: NodeAddress, context: SSLContext | None, timeout_s: float) -> SocketStream:
    """Connect to `target`, including the TLS handshake, or raise OSError."""
    if target.is_local:
        return SocketStream(local_socket.connect(target.socket_path, timeout_s))
    until_s = time.monotonic() + timeout_s
    host, port = target.host_and_port
    sock = _connect_tcp(host, port, until_s)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            sock.settimeout(max(until_s - time.monotonic(), 0.001))
            sock = context.wrap_socket(sock, server_hostname=host)
    except BaseException:
        sock.close()
        raise
    return SocketStream(sock)


def _connect_tcp(host: str, port: int, until_s: float) -> socket.socket:
    """Try each address of `host` in turn, dividing the remaining time among them."""
    look_up = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
    try:
        addresses = look_up(flags=socket.AI_NUMERICHOST)
    except socket.gaierror:  # It is a host name, and resolving it can block for half a minute.
        from ..threads import start_in_thread  # It loads concurrent.futures and logging.

        try:
            addresses = start_in_thread(look_up).result(until_s - time.monotonic())
        except TimeoutError:
            raise TimeoutError("the host name lookup timed out") from None
    while True:
        family, kind, protocol, _, address = addresses.pop(0)
        sock = socket.socket(family, kind, protocol)
        try:
            sock.settimeout(max((until_s - time.monotonic()) / (len(addresses) + 1), 0.001))
            sock.connect(address)
            return sock
        except OSError:
            sock.close()
            if not addresses:
                raise


class RequestSlots:
    """A semaphore with a timeout, which limits the number of concurrent requests."""

    def __init__(self, count: int) -> None:
        self._free = threading.Semaphore(count)

    def acquire(self, timeout_s: float) -> None:
        """Wait for a free slot, or raise TimeoutError."""
        if not self._free.acquire(timeout=timeout_s):
            raise TimeoutError("timed out")

    def release(self) -> None:
        """Release a slot."""
        self._free.release()
