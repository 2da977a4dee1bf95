"""Where clients come in: listening sockets, and the certificate that they show."""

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
from ...base.file_limit import EXHAUSTED, accept_failures, is_reserved
from ...config.model import split_address
from ...errors import Busy, ConfigError

_CONNECTIONS_MAX: Final = 1000  # each has buffers of 80 kB, from before its TLS handshake on


class Strangers:
    """Gives up the oldest when there are too many: an honest client needs milliseconds for its
    handshake and its token. For the loop of one server."""

    def __init__(self) -> None:
        self._met: dict[int, socket.socket] = {}  # by descriptor, the oldest first

    def meet(self, connection: socket.socket) -> None:
        """Somebody has connected."""
        descriptor = connection.fileno()
        self._met.pop(descriptor, None)  # of one that is closed
        self._met[descriptor] = connection
        if len(self._met) > _CONNECTIONS_MAX:
            self._drop_oldest()

    def evict_oldest(self) -> None:
        """Close the oldest open connection that has not authenticated, if there is one."""
        while self._met and not self._drop_oldest():
            pass

    def _drop_oldest(self) -> bool:
        """Forget and shut down the oldest connection; return False if it was closed already."""
        try:
            self._met.pop(next(iter(self._met))).shutdown(socket.SHUT_RDWR)
        except OSError:
            return False
        return True

    def recognise(self, connection: socket.socket) -> None:
        """A request of somebody who may call has come: the connection may stay."""
        if self._met:
            self._met.pop(connection.fileno(), None)


class Listener(socket.socket):
    """A listening socket for asyncio that stays quiet when file descriptors run out.

    When accept() fails for that reason, asyncio logs a traceback and schedules a retry in one
    second, but then repeats both for its whole backlog. Here only the first failure reaches it.
    """

    label = "the API's unix socket"
    _has_failed = False

    def accept(self) -> tuple[socket.socket, Any]:
        """Accept a connection. BlockingIOError ends asyncio's round of accepting."""
        if self._has_failed:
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
    """A listener that tracks each connection before TLS begins, and leaves the reserved file
    descriptors to the Raft log, to peers and to the operator on the unix socket."""

    label = "the API listener"
    strangers: Strangers

    def accept(self) -> tuple[socket.socket, Any]:
        """Accept a connection, or close it if the process is close to its open-file limit."""
        connection, address = super().accept()
        if is_reserved(connection.fileno()):
            connection.close()
            self.strangers.evict_oldest()  # so that the client's next attempt finds room
            accept_failures.record(self.label, "too many open files")
            raise BlockingIOError
        self.strangers.meet(connection)
        return connection, address


_UNREAD_MS: Final = 30_000
_READ_BYTES: Final = 32 * limits.KIB


def listen_tcp(address: str, strangers: Strangers) -> socket.socket:
    """A listener; ConfigError for an address that cannot be had, Busy when somebody has it."""
    host, port = split_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = TcpListener(family, socket.SOCK_STREAM)
    listener.strangers = strangers
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # Connections inherit it: the kernel ends one whose client does not read what was sent. It
        # knows what was read; a deadline of ours around each answer would cost every client.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _UNREAD_MS)
        listener.bind((host, port))
        listener.listen()
    except OSError as error:
        listener.close()
        if error.errno == errno.EADDRINUSE:
            raise Busy(
                f"another process listens at {address}", hint="stop it, or change api.listen"
            ) from error
        raise ConfigError(f"api.listen {address}: {os.strerror(error.errno or 0)}") from error
    return listener


def tls_of_the_moment(current: Callable[[], ssl.SSLContext | None]) -> ssl.SSLContext | None:
    """A context for a listener whose every new connection gets the certificate that `current` then
    gives, so one is replaced without a restart. None without TLS."""
    if current() is None:
        return None
    # asyncio keeps 256 KiB for each connection: three gigabytes for those that a node may have.
    SSLProtocol.max_size = _READ_BYTES

    def choose(connection: ssl.SSLObject, _: str | None, __: ssl.SSLContext) -> None:
        if (context := current()) is not None:
            connection.context = context

    outer = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    outer.minimum_version = ssl.TLSVersion.TLSv1_3
    outer.sni_callback = choose  # called for every handshake, also without a name
    return outer
