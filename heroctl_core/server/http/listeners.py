"""Listening sockets of the API server and their TLS context."""

from __future__ import annotations

import errno
import os
import socket
import ssl
from asyncio import AbstractEventLoop
from asyncio.sslproto import SSLProtocol
from collections.abc import Callable
from typing import Any, Final

from ... import limits
from ...base import portable
from ...base.addresses import split_address
from ...base.files.file_limit import EXHAUSTED, accept_failures, is_reserved_descriptor
from ...errors import Busy, ConfigError

# Each connection has 80 kB of buffers, even before its TLS handshake.
_CONNECTIONS_MAX: Final = 1000


class UnauthenticatedApiConnections:
    """The connections that have not authenticated yet.

    When there are too many, the oldest is closed, because a legitimate client needs only
    milliseconds to complete the handshake and present its token. Use it only on the server's event
    loop.
    """

    def __init__(self) -> None:
        self._connections: dict[int, socket.socket] = {}  # Keyed by file descriptor, oldest first.

    def track_connection(self, connection: socket.socket) -> None:
        """Track a new connection, and close the oldest one if there are too many."""
        descriptor = connection.fileno()
        self._connections.pop(
            descriptor, None
        )  # A closed connection may have had the same descriptor.
        self._connections[descriptor] = connection
        if len(self._connections) > _CONNECTIONS_MAX:
            self._drop_oldest_connection()

    def evict_oldest_connection(self) -> None:
        """Close the oldest open connection that has not authenticated, if there is one."""
        while self._connections and not self._drop_oldest_connection():
            pass

    def _drop_oldest_connection(self) -> bool:
        """Forget and shut down the oldest connection; return False if it was closed already."""
        try:
            self._connections.pop(next(iter(self._connections))).shutdown(socket.SHUT_RDWR)
        except OSError:
            return False
        return True

    def mark_authenticated(self, connection: socket.socket) -> None:
        """Stop tracking a connection that has authenticated, so that it is not evicted."""
        if self._connections:
            self._connections.pop(connection.fileno(), None)


class Listener(socket.socket):
    """A listening socket for asyncio that stays quiet when file descriptors run out.

    When accept() fails for that reason, asyncio logs a traceback and schedules a retry in one
    second, but then repeats both for its whole backlog. Here only the first failure reaches it.
    """

    label = "the API's unix socket"
    is_closing = False  # New connections stay in the backlog, which closing the socket resets.
    _has_failed = False

    def accept(self) -> tuple[socket.socket, Any]:
        """Accept a connection, reporting a shortage of file descriptors only once per attempt.

        The call after such a failure raises BlockingIOError, so that asyncio stops calling `accept`
        for the rest of its backlog.
        """
        if self._has_failed or self.is_closing:
            self._has_failed = False
            raise BlockingIOError
        try:
            return super().accept()
        except OSError as error:
            if error.errno not in EXHAUSTED:
                raise
            self._has_failed = True
            accept_failures.record(self.label, str(error.strerror).lower())
            raise _AcceptPaused(error.errno, error.strerror) from error


class _AcceptPaused(OSError):
    """Makes asyncio pause a listener. The failure has been reported already."""


def handle_loop_exception(loop: AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an exception of the event loop, unless a Listener has reported it."""
    if not isinstance(context.get("exception"), _AcceptPaused):
        loop.default_exception_handler(context)


class TcpListener(Listener):
    """A TCP listener that tracks each connection before the TLS handshake begins.

    It leaves the reserved file descriptors to the Raft log, to peers and to the operator on the
    Unix socket.
    """

    label = "the API listener"
    unauthenticated: UnauthenticatedApiConnections

    def accept(self) -> tuple[socket.socket, Any]:
        """Accept a connection, or close it if the process is close to its open-file limit."""
        connection, address = super().accept()
        if is_reserved_descriptor(connection.fileno()):
            connection.close()
            self.unauthenticated.evict_oldest_connection()  # Make room for the client's retry.
            accept_failures.record(self.label, "too many open files")
            raise BlockingIOError
        self.unauthenticated.track_connection(connection)
        return connection, address


_UNREAD_TIMEOUT_MS: Final = 30_000
_READ_BYTES: Final = 32 * limits.KIB


def listen_tcp(address: str, unauthenticated: UnauthenticatedApiConnections) -> Listener:
    """Return a socket that listens on `address`.

    Raises:
        Busy: Another process is already listening on the address.
        ConfigError: The address cannot be bound for another reason.
    """
    host, port = split_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = TcpListener(family, socket.SOCK_STREAM)
    listener.unauthenticated = unauthenticated
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # Accepted connections inherit this option, so the kernel closes those whose client stops
        # reading. The kernel already tracks this, whereas a deadline around each response would
        # slow down every client.
        portable.set_unread_timeout(listener, _UNREAD_TIMEOUT_MS)
        listener.bind((host, port))
        listener.listen()
    except OSError as error:
        listener.close()
        if error.errno == errno.EADDRINUSE:
            raise Busy(
                f"another process is listening on {address}", hint="stop it, or change api.listen"
            ) from error
        raise ConfigError(f"api.listen {address}: {os.strerror(error.errno or 0)}") from error
    return listener


def create_reloading_tls_context(
    get_context: Callable[[], ssl.SSLContext | None],
) -> ssl.SSLContext | None:
    """Return a TLS context that uses the current certificate for each new connection.

    This allows the certificate to be replaced without a restart. Return None if `get_context`
    returns None, which means that TLS is disabled.
    """
    if get_context() is None:
        return None
    # asyncio allocates 256 KiB per connection by default, which adds up to 3 GB at the connection
    # limit.
    SSLProtocol.max_size = _READ_BYTES

    def select_current_tls_context(
        connection: ssl.SSLObject, _: str | None, __: ssl.SSLContext
    ) -> None:
        if (context := get_context()) is not None:
            connection.context = context

    outer = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    outer.minimum_version = ssl.TLSVersion.TLSv1_3
    outer.sni_callback = (
        select_current_tls_context  # This is called for every handshake, even without SNI.
    )
    return outer
