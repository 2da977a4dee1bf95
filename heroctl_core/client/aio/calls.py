"""Send requests to the nodes of a cluster over pooled connections.

retry.py decides whether and where a request is retried.
"""

from __future__ import annotations

import os
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from time import monotonic, monotonic_ns
from typing import Final, TypeVar

from ...base.forks import detect_fork
from ...base.formatting import describe_error
from ...errors import HeroctlError, RightsChanged, Unreachable
from ..batches import AttemptResult, BatchMember
from ..credentials import ClientCredentials
from ..dialing import NodeAddress, is_permanent_failure
from ..intermediaries import parse_media_type
from ..response_parser import MalformedResponse, ResponseHead, ResponseParser
from ..retry import NodeSelector, RetryState
from ..wire import (
    Answer,
    ClientRequest,
    ConnectFailed,
    EventParser,
    ForeignResponse,
    ResponseLost,
    ServerSentEvent,
    check_base_path_was_stripped,
    parse_error_response,
    parse_problem,
    parse_response,
)
from .backend import RequestSlots, SocketStream, dial, get_connection_owner, sleep
from .coalescing import WriteCoalescer

T = TypeVar("T")

_CONNECT_ONLY: Final = ClientRequest(
    "GET", ""
)  # A placeholder for when only a connection is needed.

MAX_CONNECTIONS: Final = 16  # Per node. Event streams have their own connections.
IDLE_TIMEOUT_S: Final = 30.0  # For event streams. A node sends an event at least every two seconds.
_EXCHANGE_ID: Final = re.compile(r"hc-\d+-[0-9a-f]+")


class HttpConnection:
    """One HTTP connection to a node, which carries one request at a time.

    A forked child cannot read from it or close it, because the parent still uses it.
    """

    def __init__(
        self, stream: SocketStream, node: NodeAddress, credentials: ClientCredentials
    ) -> None:
        self.node, self._credentials = node, credentials
        self._stream = stream
        self._parser = ResponseParser()
        self.is_new = True  # No request has used it yet.
        self._fork_count = detect_fork()
        self._exchange_id = ""  # The X-Request-Id of the last request, which a node sends back.

    def close(self) -> None:
        """Close the connection, which must no longer be in use."""
        if detect_fork() == self._fork_count:
            self._stream.close()

    def abort(self) -> None:
        """Make a read that is waiting on the connection fail."""
        if detect_fork() == self._fork_count:
            self._stream.abort()

    async def request(
        self, call: ClientRequest, timeout_s: float, until_s: float
    ) -> tuple[ResponseHead, bytes]:
        """Send a request, and return the head and the body of its response.

        Raises:
            ResponseLost: The response did not start within `timeout_s` or end by `until_s`.
        """
        started_s = monotonic()
        await self.send(call, timeout_s, call.body or b"")
        head = await self.read_head(started_s + timeout_s)
        body = await self.read_body(until_s)
        self.is_new = False
        return head, body

    async def send(
        self, call: ClientRequest, timeout_s: float, body: bytes, size: int | None = None
    ) -> None:
        """Send a request. If `size` is given, the caller sends the body later with `send_bytes`."""
        self._parser.reset()
        length = len(body) if size is None else size
        length_header = f"Content-Length: {length}\r\n" if call.request_id else ""
        self._exchange_id = f"hc-{os.getpid()}-{monotonic_ns():x}"
        lines = f"{self._credentials.build_headers(self.node)}X-Request-Id: {self._exchange_id}\r\n"
        lines += f"{call.headers}{length_header}"
        text = f"{call.method} {self.node.url.base_path}{call.target} HTTP/1.1\r\n{lines}\r\n"
        await self.send_bytes(text.encode() + body, timeout_s)

    async def send_bytes(self, data: bytes, timeout_s: float) -> None:
        """Send raw bytes of the request."""
        try:
            await self._stream.send(data, timeout_s)
        except (BrokenPipeError, ConnectionResetError):
            pass  # A node that rejects a body early has already responded, so read that response.
        except OSError as error:
            raise ResponseLost(describe_error(error)) from error

    async def wait_for_continue(self, timeout_s: float) -> bool:
        """Wait for a 100 Continue, and return whether the request body should be sent.

        A node that rejects the request responds before the body. A proxy may not respond at all
        (RFC 9110, 10.1.1), so a timeout also returns True.
        """
        until_s = monotonic() + timeout_s
        while not self._parser.is_continued and self._parser.head is None:
            try:
                await self._receive_into_parser(until_s - monotonic())
            except ResponseLost as error:
                if not isinstance(error.__cause__, TimeoutError):
                    raise
                break
        return self._parser.head is None

    async def read_head(self, until_s: float) -> ResponseHead:
        """Read the status and the headers of the response."""
        while self._parser.head is None:
            await self._receive_into_parser(until_s - monotonic())
        # A proxy may drop the id or replace it with its own, which proves nothing.
        echo = self._parser.head.headers.get("x-request-id", "")
        if echo != self._exchange_id and _EXCHANGE_ID.fullmatch(echo):
            raise ResponseLost("the response belongs to another request")
        return self._parser.head

    async def read_body(self, until_s: float) -> bytes:
        """Read the rest of the response body."""
        while not self._parser.is_complete:
            await self._receive_into_parser(until_s - monotonic())
        return self._parser.take_body()

    async def read_chunk(self, timeout_s: float) -> bytes:
        """Read the next chunk of the response body, or empty bytes at its end."""
        while not (data := self._parser.take_body()) and not self._parser.is_complete:
            await self._receive_into_parser(timeout_s)
        return data

    async def _receive_into_parser(self, timeout_s: float) -> None:
        if detect_fork() != self._fork_count:
            raise ResponseLost("the connection belongs to the parent process")
        try:
            self._parser.feed(await self._stream.receive(timeout_s))
        except (OSError, MalformedResponse) as error:
            closed = not self.is_new and not isinstance(error, TimeoutError)
            raise ResponseLost(
                describe_error(error), is_old=closed and self._parser.head is None
            ) from error

    @property
    def is_reusable(self) -> bool:
        """Whether the response is complete and the connection can carry another request."""
        return self._parser.is_complete and self._parser.keeps_alive


class EventStream:
    """A stream of server-sent events from one node, for one task. The caller must close it."""

    def __init__(self, connection: HttpConnection) -> None:
        self.node, self.connection = connection.node, connection
        self._events = EventParser()
        self._pending_end: list[ServerSentEvent] = []
        self.close, self.abort = connection.close, connection.abort

    async def read_events(self, timeout_s: float = IDLE_TIMEOUT_S) -> list[ServerSentEvent]:
        """Wait for at least one event, and return all that have arrived.

        Raises:
            ResponseLost: The stream broke, or nothing arrived for `timeout_s`.
            HeroctlError: The node ended the stream with this error.
        """
        events, self._pending_end = self._pending_end, []
        while not events:
            data = await self._read_chunk(timeout_s)
            try:
                events = self._events.feed(data)
            except (MalformedResponse, ValueError, KeyError) as cause:
                message = f"{self.node.text} sent an event that is not from a HeroCtl node"
                raise Unreachable(message) from cause
        if events[0].name == "end":
            error = parse_problem(events[0].body)
            # A new stream will present the token that is in the file by then.
            if error.reason == "denied":
                raise RightsChanged(error.message) from error
            raise error
        if events[-1].name == "end":  # Deliver the preceding events first.
            self._pending_end = [events.pop()]
        return events

    async def _read_chunk(self, timeout_s: float) -> bytes:
        if data := await self.connection.read_chunk(timeout_s):
            return data
        raise ResponseLost("the event stream ended unexpectedly")


class ConnectionPool:
    """The idle connections to one node, and the limit on concurrent requests to it."""

    def __init__(self, node: NodeAddress) -> None:
        self.writes = WriteCoalescer(node)
        self.slots, self.urgent_slots = RequestSlots(MAX_CONNECTIONS), RequestSlots(MAX_CONNECTIONS)
        self.idle: list[HttpConnection] = []


class ClientTransport:
    """The transport of one client, with retries and failover. Thread-safe and fork-safe."""

    def __init__(
        self,
        targets: Sequence[NodeAddress],
        credentials: ClientCredentials,
        *,
        is_patient: bool = True,
        overload_retries: int = 0,
    ) -> None:
        """Create the transport. See `RetryState` for `is_patient` and `overload_retries`."""
        self.nodes = NodeSelector(targets, is_shuffled=is_patient)
        self._is_patient, self._overload_retries = is_patient, overload_retries
        self._credentials = credentials
        self._owner: object = None
        self._pools: dict[NodeAddress, ConnectionPool] = {}

    async def request(self, call: ClientRequest, timeout_s: float) -> Answer:
        """Send a request with retries and failover, and return its response or raise its error."""
        attempt = self._attempt_coalesced if call.is_batchable else self._attempt_request
        return await self._run_with_retries(call, self.create_retry_state(call, timeout_s), attempt)

    async def resume_request(
        self, call: ClientRequest, tries: RetryState, check: Callable[[], None]
    ) -> Answer:
        """Send a request on its own, continuing with an existing retry state.

        `check` is called before each attempt, and raises to cancel the request.
        """

        async def attempt(call: ClientRequest, node: NodeAddress, tries: RetryState) -> Answer:
            check()
            return await self._attempt_request(call, node, tries)

        return await self._run_with_retries(call, tries, attempt)

    async def attempt_batch(
        self, writes: Sequence[BatchMember], node: NodeAddress
    ) -> list[AttemptResult]:
        """Make one attempt at the writes of a `Batch`, and return the result of each."""
        return await self._get_pool(node).writes.attempt_batch(self._attempt_request, writes)

    async def open_event_stream(self, call: ClientRequest, timeout_s: float) -> EventStream:
        """Open an event stream on the first node that accepts it within `timeout_s`."""
        tries = self.create_retry_state(call, timeout_s)
        return await self._run_with_retries(call, tries, self._attempt_event_stream)

    async def open_connection(self, timeout_s: float) -> HttpConnection:
        """Open a dedicated connection to a reachable node. The caller must close it."""
        tries = self.create_retry_state(_CONNECT_ONLY, timeout_s)
        return await self._run_with_retries(_CONNECT_ONLY, tries, self._connect)

    def add_to_pool(self, connection: HttpConnection) -> None:
        """Add a connection to the pool for the next request."""
        self._get_pool(connection.node).idle.append(connection)

    async def close(self) -> None:
        """Close the pooled connections. A later request opens new ones."""
        pools, self._pools = self._pools, {}
        for pool in pools.values() if self._owner == get_connection_owner() else ():
            # Concurrent requests may also take connections from the pool.
            with suppress(IndexError):
                while True:
                    pool.idle.pop().close()

    def create_retry_state(self, call: ClientRequest, timeout_s: float) -> RetryState:
        """Return the retry state for a request that starts now."""
        return RetryState(
            call,
            self.nodes,
            monotonic() + timeout_s,
            is_patient=self._is_patient,
            overload_retries=self._overload_retries,
        )

    async def _run_with_retries(
        self,
        call: ClientRequest,
        tries: RetryState,
        attempt: Callable[[ClientRequest, NodeAddress, RetryState], Awaitable[T]],
    ) -> T:
        while True:
            node, token = tries.next_node(monotonic()), self._credentials.token
            try:
                return await attempt(call, node, tries)
            except (ConnectFailed, ResponseLost) as error:
                pause_s = tries.handle_failure(node, error, monotonic())
            except HeroctlError as error:
                # Request ids are per caller, so retrying with another token could apply a write
                # twice.
                may_change = error.http_status == 401 and not tries.may_be_done
                if may_change and self._credentials.refresh_token(token):
                    continue
                pause_s = tries.handle_error_response(node, error, monotonic())
            if pause_s:
                await sleep(pause_s)

    async def _attempt_coalesced(
        self, call: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> Answer:
        return await self._get_pool(node).writes.attempt(self._attempt_request, call, tries)

    async def _attempt_request(
        self, call: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> Answer:
        pool, connection = self._get_pool(node), None
        avoid_until_s = self.nodes.avoid_until_s[node]
        slots = pool.urgent_slots if call.is_urgent else pool.slots
        try:
            await slots.acquire(tries.remaining_s(monotonic()))
        except TimeoutError as error:
            message = f"{MAX_CONNECTIONS} requests to {node.text} are already in progress"
            raise ConnectFailed(Unreachable(message)) from error
        try:
            has_failed = self.nodes.avoid_until_s[node] > avoid_until_s
            # Otherwise each queued request would time out there in turn.
            if has_failed and self.nodes.choose(monotonic()) != node:
                raise ConnectFailed(Unreachable(f"{node.text} is not responding to other requests"))
            # The pool is empty, possibly because of a concurrent request.
            with suppress(IndexError):
                connection = pool.idle.pop()
            # A request that cannot be retried must not risk a connection that the node is closing.
            if connection is not None and not (call.may_repeat or connection.is_new):
                connection.close()
                connection = None
            connection = connection or await self._connect(call, node, tries)
            head, body = await connection.request(
                call, tries.first_byte_timeout_s(monotonic()), tries.until_s
            )
            if connection.is_reusable:
                pool.idle.append(connection)
                connection = None
        finally:
            if connection is not None:
                connection.close()
            slots.release()
        check_base_path_was_stripped(call, node.url.base_path, head, body)
        return parse_response(head, body, call.target)

    async def _attempt_event_stream(
        self, call: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> EventStream:
        connection = await self._connect(call, node, tries)
        try:
            timeout_s = tries.first_byte_timeout_s(monotonic())
            await connection.send(call, timeout_s, b"")
            head = await connection.read_head(monotonic() + timeout_s)
            if head.status == 200 and parse_media_type(head) == "text/event-stream":
                return EventStream(connection)
            if head.status < 300:
                raise ForeignResponse(head)
            body = await connection.read_body(tries.until_s)
            check_base_path_was_stripped(call, node.url.base_path, head, body)
            raise parse_error_response(head, body)
        except BaseException:
            connection.close()
            raise

    async def _connect(
        self, _: ClientRequest, node: NodeAddress, tries: RetryState
    ) -> HttpConnection:
        """Open a new connection, or raise ConnectFailed if the node is unreachable."""
        context = self._credentials.get_tls_context(node)
        try:
            stream = await dial(node, context, tries.connect_timeout_s(monotonic()))
            return HttpConnection(stream, node, self._credentials)
        except OSError as error:
            failure = self._credentials.handle_connect_error(error, node)
            if isinstance(failure, Unreachable):
                raise ConnectFailed(failure, is_lasting=is_permanent_failure(error)) from error
            raise failure from error

    def _get_pool(self, node: NodeAddress) -> ConnectionPool:
        """Return the connection pool for `node`.

        Pools from another process or event loop are dropped without being closed, because their
        owner still uses them.
        """
        if (previous := self._owner) != (owner := get_connection_owner()):
            if previous is not None:  # At the first use, another thread may have added a pool.
                self._pools = {}
            self._owner = owner
        if (pool := self._pools.get(node)) is None:
            pool = self._pools.setdefault(node, ConnectionPool(node))
        return pool
