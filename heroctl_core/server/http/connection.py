"""Server-side HTTP connections: request ordering, connection limits, timeouts and shutdown.

The classes here and those in request.py refer to each other, because together they implement one
protocol.
"""

from __future__ import annotations

import asyncio
import errno
import math
import socket
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Final, cast

from ... import limits
from ...base.addresses import PROGRESS_OPTION
from ...base.shares import exceeds_share
from ...config.model import Limits
from ...errors import Overloaded, UsageError
from .. import wire
from .request import IncomingRequest, RequestParser

_IDLE_TIMEOUT_S: Final = 60.0  # The complete head of the next request must arrive within this time.
_DEADLINE_CHECK_INTERVAL_S: Final = 1.0
_SHUTDOWN_POLL_INTERVAL_S: Final = 0.02
_CLOSE_TIMEOUT_S: Final = 0.25  # A TLS connection closes only after the client confirms.
_EVICTION_CANDIDATES_MAX: Final = 100  # Comparing all connections of one caller would take 20 ms.
_READ_BYTES: Final = 64 * limits.KIB
_REJECTION_HEAD: Final = (
    b"HTTP/1.1 429 Too Many Requests\r\nContent-Type: %b\r\nContent-Length: %d\r\n"
    b"Retry-After: 1\r\nConnection: close\r\n\r\n"
)
_BODY_TIMEOUT_S: Final = 30.0
# A list request continues for this long after the client half-closes the connection.
_HALF_CLOSE_TIMEOUT_S: Final = 10.0
_DISCARD_TIMEOUT_S: Final = 10.0
_REFUSAL_INTERVAL_S: Final = 0.5
_PROGRESS_INTERVAL_S: Final = 0.25  # A client tries another node after a silent second.


class ApiConnection(asyncio.BufferedProtocol):
    """The asyncio protocol for one client connection, which handles requests in order.

    A request with a body is dispatched once its head has arrived, and any other request once it is
    complete. The connection manager calls `on_timeout` at `deadline_s`.
    """

    def __init__(self, manager: ApiConnectionManager) -> None:
        self._manager = manager
        self._parser = RequestParser(self)
        self._requests: deque[IncomingRequest] = deque()
        self._active_request: IncomingRequest | None = (
            None  # The first queued request, once it is dispatched.
        )
        self._is_reading = True
        self._writable = asyncio.Event()  # Set while the client reads its responses fast enough.
        self._writable.set()
        self.is_closed = False
        self._half_closed_at_s = math.inf
        self.caller = ""  # The name of the most recent caller; empty until one authenticates.
        self._next_refusal_s = self._progress_due_s = 0.0
        self._progress_request: IncomingRequest | None = None  # The request that is timed.
        self.on_close: Callable[[], object] = lambda: None
        self.deadline_s = manager.compute_idle_deadline_s()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the new connection. With TLS, asyncio calls this after the handshake."""
        self._transport = cast(asyncio.Transport, transport)
        self.socket: socket.socket = transport.get_extra_info("socket")
        self.is_local = self.socket.family == socket.AF_UNIX
        peer = transport.get_extra_info("peername")
        self.remote = str(peer[0]) if isinstance(peer, tuple) else ""
        self._manager.add_connection(self)

    def connection_lost(self, _: Exception | None) -> None:
        """Unregister the connection and fail its requests after either side has closed it."""
        self.is_closed = True
        self._manager.remove_connection(self)
        self.on_close()
        self._writable.set()
        for request in self._requests:
            request.fail(ConnectionError("the client disconnected"))

    # -- Receiving

    def get_buffer(self, _: int) -> memoryview:
        """Return the shared read buffer, which is safe because data is parsed immediately."""
        return self._manager.buffer

    def buffer_updated(self, count: int) -> None:
        """Parse the `count` bytes that have been received into the read buffer."""
        self._parser.feed(self._manager.buffer[:count])
        if self._parser.current_request is not None or len(self._requests) > 1:
            self.apply_backpressure()

    def eof_received(self) -> bool:
        """Handle a half-close by the client and return whether to keep the connection open.

        A client that has sent complete requests may still read their responses (RFC 9112, 9.6).
        This does not work over TLS, where asyncio closes both directions together.
        """
        awaits_responses = bool(self._requests) and all(
            request.is_complete and not request.is_streaming for request in self._requests
        )
        if not awaits_responses or self._transport.get_extra_info("sslcontext") is not None:
            return False
        self._requests[-1].keep_alive = False
        self._half_closed_at_s = self._manager.now_s()
        return True

    def check_client_connected(self) -> None:
        """Raise ConnectionError if the client is no longer waiting for a response.

        A client that has disconnected looks the same as one that has only stopped sending, so a
        half-closed connection counts as open for a limited time. This method is thread-safe.

        A read calls it as it advances, so it also sends `102 Processing` from time to time. The
        client would otherwise take a busy node for a dead one, and repeat the read elsewhere.
        """
        now_s = self._manager.now_s()
        if self.is_closed or now_s - self._half_closed_at_s > _HALF_CLOSE_TIMEOUT_S:
            raise ConnectionError("the client disconnected")
        request = self._active_request
        if request is None or request.headers.get("connection") != PROGRESS_OPTION:
            return
        if request is not self._progress_request:
            self._progress_request = request
        elif now_s < self._progress_due_s:
            return
        else:
            self._manager.call_from_thread(self._send_progress, request)
        self._progress_due_s = now_s + _PROGRESS_INTERVAL_S

    def _send_progress(self, request: IncomingRequest) -> None:
        # A proxy that speaks HTTP/1.0 would take it for the final response (RFC 9110, 15.2).
        if not (request.is_answered or request.is_streaming or request.is_http_1_0):
            self.write(b"HTTP/1.1 102 Processing\r\n\r\n")

    # -- Request lifecycle

    def set_caller(self, caller: str) -> None:
        """Record that the authenticated `caller` has sent a request on this connection."""
        if caller != self.caller:
            self._manager.assign_caller(self, caller)

    def reserve_for_long_request(self) -> None:
        """Count the request as long-lived, or raise Overloaded beyond the caller's share."""
        self._manager.add_long_request(self)

    def schedule_refusal(self) -> float:
        """Return how long to delay a refusal, which slows a client that ignores Retry-After."""
        now_s = self._manager.now_s()
        at_s = max(now_s, self._next_refusal_s)
        self._next_refusal_s = at_s + _REFUSAL_INTERVAL_S
        return at_s - now_s

    @property
    def is_idle(self) -> bool:
        """Whether every request on this connection has been answered."""
        return all(request.is_answered for request in self._requests)

    @property
    def is_long_polling(self) -> bool:
        """Whether the current request only waits for an event, and has no response yet."""
        return self._manager.has_long_request(self) and not self._requests[0].is_streaming

    @property
    def is_drained(self) -> bool:
        """Whether every request has been answered and the write buffer is empty."""
        return self.is_idle and not self._transport.get_write_buffer_size()

    def enqueue_request(self, request: IncomingRequest) -> None:
        """Queue a request whose head has arrived, and dispatch it if it is the first."""
        self._requests.append(request)
        self._dispatch_next_request()

    def on_body_complete(self, request: IncomingRequest) -> None:
        if request.is_answered:
            request.is_complete = True
            self.finish_request(request)
        else:
            self.deadline_s = math.inf
            request.mark_body_complete()

    def _dispatch_next_request(self) -> None:
        """Dispatch the first queued request, unless it is running or the client is not reading.

        Nothing is dispatched after the final response on a connection, because a client that reads
        that response sends its remaining requests again.
        """
        if self._transport.is_closing() or not self._writable.is_set():
            return
        if self._requests and self._requests[0] is not self._active_request:
            if self._is_abandoned_write(self._requests[0]):
                self.abort()
                return
            self._active_request = self._requests[0]
            self.deadline_s = math.inf
            self._manager.handle_request(self._active_request)

    def _is_abandoned_write(self, request: IncomingRequest) -> bool:
        """Return whether this is a write whose client has already reset the connection.

        A node that was frozen finds such writes when it resumes. The client has repeated them on
        another node, and the cluster may since have forgotten their request ids.
        """
        if request.method == "GET":
            return False
        try:
            code = self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        except OSError:  # With TLS, the socket closes before the transport does.
            return True
        return code in (errno.ECONNRESET, errno.EPIPE)

    def finish_request(self, request: IncomingRequest) -> None:
        """Start the next queued request once `request` is both answered and fully received."""
        if not request.is_complete and self._parser.error is None:
            self.deadline_s = self._manager.now_s() + _DISCARD_TIMEOUT_S
            self.apply_backpressure()
            return  # Closing now could lose the response for a client that is still sending.
        self._requests.popleft()
        self._manager.remove_long_request(self)
        if not request.keep_alive or self._manager.is_closing:
            self.close()
        elif self._requests:
            self._manager.call_soon(self._dispatch_next_request)
        else:
            self.deadline_s = self._manager.compute_idle_deadline_s()
        self.apply_backpressure()

    def start_body_timeout(self) -> None:
        """Start the deadline by which the JSON body of the request must arrive."""
        self.deadline_s = self._manager.now_s() + _BODY_TIMEOUT_S

    def on_timeout(self) -> None:
        """Handle an expired deadline by failing the pending request or aborting the connection."""
        if self._requests and not self._requests[0].is_answered:
            error = UsageError(f"the request body did not arrive within {_BODY_TIMEOUT_S:g} s")
            error.http_status = 408
            self._requests[0].fail(error)
        else:
            self.abort()

    # -- Sending

    @property
    def is_writable(self) -> bool:
        """Whether the client reads its responses fast enough."""
        return self._writable.is_set()

    def write(self, data: bytes) -> None:
        """Send or buffer `data`, or discard it if the connection is closing."""
        if not self._transport.is_closing():
            self._transport.write(data)

    async def drain(self, timeout_s: float | None = None) -> None:
        """Wait until the client has read enough of the buffered output.

        Raises:
            ConnectionError: The client has disconnected.
            TimeoutError: The client did not read enough within `timeout_s`.
        """
        if not self._writable.is_set():
            async with asyncio.timeout(timeout_s):
                await self._writable.wait()
        if self.is_closed:
            raise ConnectionError("the client disconnected")

    def pause_writing(self) -> None:
        """Stop reading and dispatching requests, because the write buffer is full."""
        self._writable.clear()
        self.apply_backpressure()

    def resume_writing(self) -> None:
        """Resume reading and dispatching requests, because the write buffer has drained."""
        self._writable.set()
        self.apply_backpressure()
        self._dispatch_next_request()

    def apply_backpressure(self) -> None:
        """Pause reading while the client is slow or has too much data queued; otherwise resume."""
        should_read = (
            self._writable.is_set() and len(self._requests) < 2 and not self._parser.is_buffer_full
        )
        if should_read != self._is_reading and not self._transport.is_closing():
            self._is_reading = should_read
            if should_read:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def close(self) -> None:
        """Close the connection after all buffered output has been sent."""
        # A TLS transport that is closed twice can no longer be aborted.
        if not self._transport.is_closing():
            self._transport.close()

    def abort(self) -> None:
        """Close the connection immediately and discard buffered output."""
        self._transport.abort()


class ApiConnectionManager:
    """The protocol factory and registry for all connections of one server.

    It must be created and used on the running event loop. `handle_request` is called for each
    request when it is ready to be answered.
    """

    def __init__(self, handle_request: Callable[[IncomingRequest], None], limit: Limits) -> None:
        self.handle_request = handle_request
        self.limit = limit
        self.buffer = memoryview(bytearray(_READ_BYTES))
        self.is_closing = False
        self.open: set[ApiConnection] = set()
        # The connections of each caller, oldest first. The inner dict serves as an ordered set.
        self._by_caller: defaultdict[str, dict[ApiConnection, None]] = defaultdict(dict)
        self._long_requests: dict[ApiConnection, str] = {}  # The caller of each watch or long poll.
        self._long_request_counts: Counter[str] = Counter()
        self._loop = asyncio.get_running_loop()
        self.now_s = self._loop.time
        self.call_soon = self._loop.call_soon
        self.call_from_thread = self._loop.call_soon_threadsafe
        self._deadline_timer = self._loop.call_later(
            _DEADLINE_CHECK_INTERVAL_S, self._enforce_deadlines
        )

    def __call__(self) -> ApiConnection:
        return ApiConnection(self)

    def compute_idle_deadline_s(self) -> float:
        """Return the time at which a connection that is idle from now on is closed."""
        return self.now_s() + _IDLE_TIMEOUT_S

    def add_connection(self, connection: ApiConnection) -> None:
        """Register a new connection, or reject it with status 429 if the limit is reached."""
        max_connections = self.limit.api_connections
        if len(self.open) >= max_connections:
            self._evict_connections()
        self.open.add(connection)
        if len(self.open) > max_connections:
            error = Overloaded(f"the limit of {max_connections} open connections has been reached")
            body = wire.encode(wire.build_problem_document(error))
            connection.write(_REJECTION_HEAD % (wire.PROBLEM_TYPE.encode(), len(body)) + body)
            connection.close()

    def assign_caller(self, connection: ApiConnection, caller: str) -> None:
        """Attribute a connection to the authenticated `caller`, replacing any previous caller."""
        self._detach_from_caller(connection)
        connection.caller = caller
        self._by_caller[caller][connection] = None

    def remove_connection(self, connection: ApiConnection) -> None:
        self.open.discard(connection)
        self._detach_from_caller(connection)
        self.remove_long_request(connection)

    def add_long_request(self, connection: ApiConnection) -> None:
        """Count a watch or long poll. These are never evicted, so each caller gets only a share."""
        self.remove_long_request(connection)  # A request that is retried is counted once.
        caller = connection.caller
        limit = self.limit.api_connections
        own = self._long_request_counts[caller]
        if not connection.is_local and exceeds_share(own, limit - len(self._long_requests), limit):
            raise Overloaded(
                f"{caller} has {own} of {limit} connections in watches and long polls: the rest "
                "is reserved for other tokens"
            )
        if not connection.is_closed:
            self._long_requests[connection] = caller
            self._long_request_counts[caller] += 1

    def has_long_request(self, connection: ApiConnection) -> bool:
        """Return whether the connection's current request is a watch or long poll."""
        return connection in self._long_requests

    def remove_long_request(self, connection: ApiConnection) -> None:
        """Stop counting the connection's watch or long poll, if it has one."""
        if (caller := self._long_requests.pop(connection, None)) is not None:
            self._long_request_counts[caller] -= 1
            if not self._long_request_counts[caller]:
                del self._long_request_counts[caller]

    def _detach_from_caller(self, connection: ApiConnection) -> None:
        caller_connections = self._by_caller[connection.caller]
        caller_connections.pop(connection, None)
        if not caller_connections:
            del self._by_caller[connection.caller]

    def _evict_connections(self) -> None:
        """Make room for a new connection by aborting one of the caller that has the most.

        This keeps one caller from occupying every connection. An idle connection is preferred to
        one that is waiting for a request body. Unauthenticated connections have a separate limit.
        """
        for caller_connections in sorted(self._by_caller.values(), key=len, reverse=True):
            waiting = (
                connection for connection in caller_connections if connection.deadline_s < math.inf
            )
            candidates = list(islice(waiting, _EVICTION_CANDIDATES_MAX))
            candidates.sort(
                key=lambda connection: (not connection.is_drained, connection.deadline_s)
            )
            for connection in candidates[: len(self.open) + 1 - self.limit.api_connections]:
                connection.abort()
                self.remove_connection(connection)
            if candidates:
                return

    async def close_all(self, timeout_s: float) -> None:
        """Close all connections, giving requests in progress up to `timeout_s` to finish."""
        await asyncio.sleep(0)  # Let requests that have just arrived count as in progress.
        self._deadline_timer.cancel()
        self.is_closing = True
        for connection in tuple(self.open):
            if connection.is_idle or connection.is_long_polling:
                connection.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not all(connection.is_drained for connection in self.open):
                    await asyncio.sleep(_SHUTDOWN_POLL_INTERVAL_S)
                async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                    while self.open:
                        await asyncio.sleep(_SHUTDOWN_POLL_INTERVAL_S)
        unfinished = asyncio.all_tasks() - {asyncio.current_task()}
        for task in unfinished:
            task.cancel()
        await asyncio.gather(*unfinished, return_exceptions=True)
        for connection in tuple(self.open):
            connection.abort()
        await asyncio.sleep(0)  # Let the event loop close the aborted sockets.

    def _enforce_deadlines(self) -> None:
        now_s = self.now_s()
        for connection in tuple(self.open):
            if now_s >= connection.deadline_s:
                connection.on_timeout()
        self._deadline_timer = self._loop.call_later(
            _DEADLINE_CHECK_INTERVAL_S, self._enforce_deadlines
        )
