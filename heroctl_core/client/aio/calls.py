"""Send requests to the nodes of a cluster over pooled connections.

retry.py decides whether and where a request is retried.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from time import monotonic
from typing import Final, TypeVar

from ...errors import HeroctlError, RightsChanged, Unreachable
from ..credentials import Credentials
from ..dialing import Target, is_lasting, words
from ..intermediaries import media_type
from ..response_parser import BadAnswer, Head, Reader
from ..retry import Nodes, Tries
from ..wire import (
    Answer,
    Call,
    Event,
    Events,
    ForeignResponse,
    Lost,
    Undialled,
    answer_of,
    check_base_path,
    error_of,
    problem_of,
)
from .backend import Slots, Stream, dial, home, sleep

T = TypeVar("T")

_CONNECT_ONLY: Final = Call("GET", "")  # A placeholder for when only a connection is needed.

CONNECTIONS: Final = 16  # Per node. Event streams have their own connections.
SILENCE_S: Final = 30.0  # For event streams. A node sends an event at least every two seconds.


class Connection:
    """One HTTP connection to a node, which carries one request at a time."""

    def __init__(self, stream: Stream, node: Target, credentials: Credentials) -> None:
        self.node, self._credentials = node, credentials
        self._stream = stream
        self._parser = Reader()
        self.is_new = True  # No request has used it yet.
        self.close, self.hang_up = stream.close, stream.hang_up

    async def ask(self, call: Call, timeout_s: float, until_s: float) -> tuple[Head, bytes]:
        """Send a request, and return the head and the body of its response.

        Raises:
            ResponseLost: The response did not start within `timeout_s` or end by `until_s`.
        """
        started_s = monotonic()
        await self.send(call, timeout_s, call.body or b"")
        head = await self.head(started_s + timeout_s)
        body = await self.rest(until_s)
        self.is_new = False
        return head, body

    async def send(
        self, call: Call, timeout_s: float, body: bytes, size: int | None = None
    ) -> None:
        """Send a request. If `size` is given, the caller sends the body later with `send_bytes`."""
        self._parser.begin()
        length = len(body) if size is None else size
        length_header = f"Content-Length: {length}\r\n" if call.request_id else ""
        lines = f"{self._credentials.lines(self.node)}{call.headers}{length_header}"
        text = f"{call.method} {self.node.url.base_path}{call.target} HTTP/1.1\r\n{lines}\r\n"
        await self.push(text.encode() + body, timeout_s)

    async def push(self, data: bytes, timeout_s: float) -> None:
        """Send raw bytes of the request."""
        try:
            await self._stream.send(data, timeout_s)
        except (BrokenPipeError, ConnectionResetError):
            pass  # A node that rejects a body early has already responded, so read that response.
        except OSError as error:
            raise Lost(words(error)) from error

    async def is_invited(self, timeout_s: float) -> bool:
        """Wait for a 100 Continue, and return whether the request body should be sent.

        A node that rejects the request responds before the body. A proxy may not respond at all
        (RFC 9110, 10.1.1), so a timeout also returns True.
        """
        until_s = monotonic() + timeout_s
        while not self._parser.is_continued and self._parser.head is None:
            try:
                await self._receive(until_s - monotonic())
            except Lost as error:
                if not isinstance(error.__cause__, TimeoutError):
                    raise
                break
        return self._parser.head is None

    async def head(self, until_s: float) -> Head:
        """Read the status and the headers of the response."""
        while self._parser.head is None:
            await self._receive(until_s - monotonic())
        return self._parser.head

    async def rest(self, until_s: float) -> bytes:
        """Read the rest of the response body."""
        while not self._parser.is_whole:
            await self._receive(until_s - monotonic())
        return self._parser.take()

    async def more(self, timeout_s: float) -> bytes:
        """Read the next chunk of the response body, or empty bytes at its end."""
        while not (data := self._parser.take()) and not self._parser.is_whole:
            await self._receive(timeout_s)
        return data

    async def _receive(self, timeout_s: float) -> None:
        try:
            self._parser.feed(await self._stream.receive(timeout_s))
        except (OSError, BadAnswer) as error:
            closed = not self.is_new and not isinstance(error, TimeoutError)
            raise Lost(words(error), is_old=closed and self._parser.head is None) from error

    @property
    def is_reusable(self) -> bool:
        """Whether the response is complete and the connection can carry another request."""
        return self._parser.is_whole and self._parser.keeps_alive


class EventStream:
    """A stream of server-sent events from one node, for one task. The caller must close it."""

    def __init__(self, connection: Connection) -> None:
        self.node, self.connection = connection.node, connection
        self._events = Events()
        self._pending_end: list[Event] = []
        self.close, self.hang_up = connection.close, connection.hang_up

    async def take(self, timeout_s: float = SILENCE_S) -> list[Event]:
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
            except (BadAnswer, ValueError, KeyError) as cause:
                message = f"{self.node.text} sent an event that is not from a HeroCtl node"
                raise Unreachable(message) from cause
        if events[0].name == "end":
            error = error_of(events[0].body)
            # A new stream will present the token that is in the file by then.
            if error.reason == "denied":
                raise RightsChanged(error.message) from error
            raise error
        if events[-1].name == "end":  # Deliver the preceding events first.
            self._pending_end = [events.pop()]
        return events

    async def _read_chunk(self, timeout_s: float) -> bytes:
        if data := await self.connection.more(timeout_s):
            return data
        raise Lost("the event stream ended unexpectedly")


class Place:
    """The idle connections to one node, and the limit on concurrent requests to it."""

    def __init__(self) -> None:
        self.slots = Slots(CONNECTIONS)
        self.kept: list[Connection] = []


class Calls:
    """The transport of one client, with retries and failover. Thread-safe and fork-safe."""

    def __init__(
        self,
        targets: Sequence[Target],
        credentials: Credentials,
        *,
        is_patient: bool = True,
        overload_retries: int = 0,
    ) -> None:
        """Create the transport. See `RetryState` for `is_patient` and `overload_retries`."""
        self.nodes = Nodes(targets, is_shuffled=is_patient)
        self._is_patient, self._overload_retries = is_patient, overload_retries
        self._credentials = credentials
        self._owner: object = None
        self._pools: dict[Target, Place] = {}

    async def ask(self, call: Call, timeout_s: float) -> Answer:
        """Send a request with retries and failover, and return its response or raise its error."""
        return await self._run_with_retries(call, timeout_s, self._attempt_request)

    async def events(self, call: Call, timeout_s: float) -> EventStream:
        """Open an event stream on the first node that accepts it within `timeout_s`."""
        return await self._run_with_retries(call, timeout_s, self._attempt_event_stream)

    async def connection(self, timeout_s: float) -> Connection:
        """Open a dedicated connection to a reachable node. The caller must close it."""
        return await self._run_with_retries(_CONNECT_ONLY, timeout_s, self._connect)

    def keep(self, connection: Connection) -> None:
        """Add a connection to the pool for the next request."""
        self._get_pool(connection.node).kept.append(connection)

    async def close(self) -> None:
        """Close the pooled connections. A later request opens new ones."""
        pools, self._pools = self._pools, {}
        for pool in pools.values() if self._owner == home() else ():
            # Concurrent requests may also take connections from the pool.
            with suppress(IndexError):
                while True:
                    pool.kept.pop().close()

    def begin_tries(self, call: Call, timeout_s: float) -> Tries:
        """Return the retry policy for one call that starts now."""
        return Tries(
            call,
            self.nodes,
            monotonic() + timeout_s,
            is_patient=self._is_patient,
            overload_retries=self._overload_retries,
        )

    async def _run_with_retries(
        self,
        call: Call,
        timeout_s: float,
        attempt: Callable[[Call, Target, Tries], Awaitable[T]],
    ) -> T:
        tries = self.begin_tries(call, timeout_s)
        while True:
            node, token = tries.next_node(monotonic()), self._credentials.token
            try:
                return await attempt(call, node, tries)
            except Undialled as error:
                pause_s = tries.undialled(node, error, monotonic())
            except Lost as error:
                pause_s = tries.lost(node, error, monotonic())
            except HeroctlError as error:
                # Request ids are per caller, so retrying with another token could apply a write
                # twice.
                may_change = error.http_status == 401 and not tries.may_be_done
                if may_change and self._credentials.has_other(token):
                    continue
                pause_s = tries.refused(node, error, monotonic())
            if pause_s:
                await sleep(pause_s)

    async def _attempt_request(self, call: Call, node: Target, tries: Tries) -> Answer:
        pool, connection = self._get_pool(node), None
        avoid_until_s = self.nodes.alone_until_s[node]
        try:
            await pool.slots.take(tries.left_s(monotonic()))
        except TimeoutError as error:
            message = f"{CONNECTIONS} requests to {node.text} are already in progress"
            raise Undialled(Unreachable(message)) from error
        try:
            has_failed = self.nodes.alone_until_s[node] > avoid_until_s
            # Otherwise each queued request would time out there in turn.
            if has_failed and self.nodes.choose(monotonic()) != node:
                raise Undialled(Unreachable(f"{node.text} is not responding to other requests"))
            # The pool is empty, possibly because of a concurrent request.
            with suppress(IndexError):
                connection = pool.kept.pop()
            # A request that cannot be retried must not risk a connection that the node is closing.
            if connection is not None and not (call.may_repeat or connection.is_new):
                connection.close()
                connection = None
            connection = connection or await self._connect(call, node, tries)
            head, body = await connection.ask(call, tries.silence_s(monotonic()), tries.until_s)
            if connection.is_reusable:
                pool.kept.append(connection)
                connection = None
        finally:
            if connection is not None:
                connection.close()
            pool.slots.give()
        check_base_path(call, node.url.base_path, head, body)
        return answer_of(head, body, call.target)

    async def _attempt_event_stream(self, call: Call, node: Target, tries: Tries) -> EventStream:
        connection = await self._connect(call, node, tries)
        try:
            timeout_s = tries.silence_s(monotonic())
            await connection.send(call, timeout_s, b"")
            head = await connection.head(monotonic() + timeout_s)
            if head.status == 200 and media_type(head) == "text/event-stream":
                return EventStream(connection)
            if head.status < 300:
                raise ForeignResponse(head)
            body = await connection.rest(tries.until_s)
            check_base_path(call, node.url.base_path, head, body)
            raise problem_of(head, body)
        except BaseException:
            connection.close()
            raise

    async def _connect(self, _: Call, node: Target, tries: Tries) -> Connection:
        """Open a new connection, or raise ConnectFailed if the node is unreachable."""
        context = self._credentials.context(node)
        try:
            stream = await dial(node, context, tries.dial_s(monotonic()))
            return Connection(stream, node, self._credentials)
        except OSError as error:
            failure = self._credentials.fault_of(error, node)
            if isinstance(failure, Unreachable):
                raise Undialled(failure, is_lasting=is_lasting(error)) from error
            raise failure from error

    def _get_pool(self, node: Target) -> Place:
        """Return the connection pool for `node`.

        Pools from another process or event loop are dropped without being closed, because their
        owner still uses them.
        """
        if self._owner != (owner := home()):
            self._pools, self._owner = {}, owner
        if (pool := self._pools.get(node)) is None:
            pool = self._pools.setdefault(node, Place())
        return pool
