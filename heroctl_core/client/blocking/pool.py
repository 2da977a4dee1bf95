# Made by scripts/generate from aio/pool.py
"""What the requests to one node share: connections, batches and the lookup of its name."""

from __future__ import annotations

import socket
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Final

from ..dialing import LookupPending, NodeAddress, SocketAddresses
from ..wire import Answer, ClientRequest
from .backend import RequestSlots, wait_for_thread
from .coalescing import WriteCoalescer
from .connection import HttpConnection

if TYPE_CHECKING:
    from concurrent.futures import Future

MAX_CONNECTIONS: Final = 16  # Per node. Event streams have their own connections.
SLOW_LOOKUP_KEPT_S: Final = 15.0


class NameLookup:
    """The lookup of a node's host name, which outlives the attempts that wait for it."""

    def __init__(self, node: NodeAddress) -> None:
        self._node = node
        self._lookup: Future[SocketAddresses] | None = None
        self._is_slow = False
        self._ended_s = 0.0

    def resolve(self, timeout_s: float) -> SocketAddresses:
        """Return the node's addresses, or raise OSError. After LookupPending, call this again."""
        if self._node.is_local:
            return []
        with suppress(socket.gaierror):  # It is a name, whose lookup can block for half a minute.
            return self._look_up(socket.AI_NUMERICHOST)
        lookup = self._lookup
        if lookup is None or (lookup.done() and not self._is_result_kept()):
            from ..threads import start_in_thread  # It loads concurrent.futures and logging.

            self._is_slow = False
            lookup = self._lookup = start_in_thread(self._look_up_name)
        try:
            wait_for_thread(lookup, timeout_s)
        finally:
            self._is_slow |= not lookup.done()
        if not lookup.done():
            raise LookupPending("the host name lookup timed out")
        if lookup.exception() is not None:
            self._lookup = None
        return lookup.result()

    def _is_result_kept(self) -> bool:
        """Return whether to reuse the last result. A fast lookup is repeated, to notice a move."""
        return self._is_slow and monotonic() < self._ended_s + SLOW_LOOKUP_KEPT_S

    def _look_up_name(self) -> SocketAddresses:
        try:
            return self._look_up(0)
        finally:
            self._ended_s = monotonic()

    def _look_up(self, flags: int) -> SocketAddresses:
        return socket.getaddrinfo(*self._node.host_and_port, type=socket.SOCK_STREAM, flags=flags)


class ConnectionPool:
    """The idle connections to one node, and the limit on concurrent requests to it."""

    def __init__(self, node: NodeAddress) -> None:
        self.writes = WriteCoalescer(node)
        self.lookup = NameLookup(node)
        self.slots = RequestSlots(MAX_CONNECTIONS)
        self.urgent_slots = RequestSlots(MAX_CONNECTIONS)
        self.idle: list[HttpConnection] = []

    def take(self, call: ClientRequest) -> HttpConnection | None:
        """Return an idle connection for `call`, or None."""
        try:
            connection = self.idle.pop()
        except IndexError:
            return None
        # A request that cannot be retried must not risk a connection that the node is closing.
        if not (call.may_repeat or connection.is_new):
            connection.close()
            return None
        return connection

    def take_answer(self, call: ClientRequest, connection: HttpConnection) -> Answer:
        """Return the response that `connection` has read, and keep the connection if possible."""
        try:
            return connection.take_answer(call)
        finally:
            if connection.is_reusable:
                self.idle.append(connection)
            else:
                connection.close()

    def close_idle(self) -> None:
        """Close the idle connections."""
        with suppress(IndexError):  # Concurrent requests may also take them.
            while True:
                self.idle.pop().close()
