"""One HTTP connection to a node, and the event stream that it can carry."""

from __future__ import annotations

import math
import os
import re
from time import monotonic, monotonic_ns
from typing import Final

from ...base.addresses import PROGRESS_OPTION
from ...base.formatting import describe_error
from ...base.hidden_values import HiddenBytes
from ...base.threads.forks import detect_fork
from ...errors import RightsChanged, Unreachable
from .. import retry
from ..credentials import ClientCredentials
from ..dialing import NodeAddress
from ..intermediaries import parse_media_type
from ..response_parser import MalformedResponse, ResponseHead, ResponseParser
from ..retry import ResponseOverdue, RetryState
from ..wire import (
    Answer,
    ClientRequest,
    EventParser,
    ForeignResponse,
    ResponseLost,
    ServerSentEvent,
    check_base_path_was_stripped,
    parse_error_response,
    parse_problem,
    parse_response,
)
from .backend import SocketStream

_LIST_HINT: Final = "the list had started: try again, or select fewer rows with a prefix"
_EXCHANGE_ID: Final = re.compile(r"hc-\d+-[0-9a-f]+")
_PROGRESS_HEADER: Final = f"Connection: {PROGRESS_OPTION}\r\n"
_LARGE_BODY_BYTES: Final = 4096  # A larger request can take a noticeable time to upload.


class HttpConnection:
    """One HTTP connection to a node, which carries one request at a time.

    A forked child cannot read from it or close it, because the parent still uses it.
    """

    def __init__(
        self, stream: SocketStream, node: NodeAddress, credentials: ClientCredentials
    ) -> None:
        self.node = node
        self._credentials = credentials
        self._stream = stream
        self._parser = ResponseParser()
        self.is_new = True  # No request has used it yet.
        self._opened_s = monotonic()
        self._progress_s = -math.inf  # When the node last reported that it is working.
        self._is_large_request = self._is_list = self._expects_events = False
        self._fork_count = detect_fork()
        self._exchange_id = ""  # The X-Request-Id of the last request, which a node sends back.

    def close(self) -> None:
        """Close the connection, which must no longer be in use."""
        if detect_fork() == self._fork_count:
            self._stream.close()

    def abort(self) -> None:
        """Make a waiting read fail, and drop what has not been sent when the connection closes."""
        if detect_fork() == self._fork_count:
            self._stream.abort()

    def discard(self) -> None:
        """Close the connection, so that the kernel does not deliver its request minutes later."""
        self.abort()
        self.close()

    def start_request(
        self, call: ClientRequest, tries: RetryState, *, expects_events: bool = False
    ) -> None:
        """Queue a request without blocking. It is sent at the latest when its response is read."""
        token = self._credentials.token
        body_bytes = len(call.body or b"")
        head = self._build_head(call, body_bytes)
        while token != self._credentials.token:  # Another thread has just reloaded it.
            token = self._credentials.token
            head = self._build_head(call, body_bytes)
        if call.request_id is not None and not self.node.is_local:
            tries.use_token(token)
        self._is_large_request = body_bytes > _LARGE_BODY_BYTES
        self._is_list = call.is_list
        self._expects_events = expects_events
        self._stream.queue(head + (call.body or b""))

    async def read_response(self, tries: RetryState) -> None:
        """Receive the whole response, or the head of an event stream.

        Raises:
            ResponseOverdue: The attempt timed out. `read_late_response` can continue it.
            ResponseLost: The connection broke.
        """
        now_s = monotonic()
        is_reused = not self.is_new or now_s - self._opened_s > retry.SILENCE_S
        timeout_s = tries.first_byte_timeout_s(now_s, is_reused=is_reused)
        until_s = now_s + timeout_s
        while self._parser.head is None:
            try:
                await self.read_head(until_s)
            except ResponseOverdue:
                # An upload or a read that advances is not late, and a second one only adds work.
                ack_age_s = self._stream.get_ack_age_s() if self._is_large_request else math.inf
                now_s = monotonic()
                until_s = min(max(now_s - ack_age_s, self._progress_s) + timeout_s, tries.until_s)
                if until_s <= now_s:
                    raise
        if not self._parser.is_complete:
            await self._receive_body(tries, tries.body_pause_s, is_start=True)

    async def read_late_response(self, tries: RetryState) -> None:
        """Continue a read that was overdue, until the deadline of the request."""
        if self._has_events():
            try:
                await self._receive_into_parser(tries.until_s - monotonic())
            except ResponseOverdue:
                raise
            except ResponseLost:
                self.abort()  # The silence has ended, and the stream's next read reports how.
        else:
            is_start = self._parser.head is None
            await self.read_head(tries.until_s)
            await self._receive_body(tries, math.inf, is_start=is_start)

    async def _receive_body(self, tries: RetryState, pause_s: float, *, is_start: bool) -> None:
        assert self._parser.head is not None
        is_list = self._is_list and self._parser.head.status == 200
        hint = _LIST_HINT if is_list else None
        while not (self._parser.is_complete or self._has_events()):
            if is_list:
                tries.record_list_progress(monotonic(), is_start=is_start)
                is_start = False
            if not (remaining_s := tries.remaining_s(monotonic())):
                raise ResponseLost("the response did not end within the timeout", hint=hint)
            try:
                await self._receive_into_parser(min(pause_s, remaining_s))
            except ResponseLost as error:
                error.hint = hint
                raise

    def _has_events(self) -> bool:
        head = self._parser.head
        return self._expects_events and head is not None and head.status < 300

    def take_answer(self, call: ClientRequest) -> Answer:
        """Return the response that has been read, or raise the error that it describes."""
        head = self._parser.head
        body = self._parser.take_body()
        assert head is not None
        self.is_new = False
        check_base_path_was_stripped(call, self.node.url.base_path, head, body)
        try:
            return parse_response(head, body, call.target)
        finally:
            del body  # It may contain a secret, and hiding it would copy every response.

    def take_event_stream(self, call: ClientRequest) -> EventStream:
        """Return the stream whose head has been read, or close the connection and raise why not."""
        head = self._parser.head
        assert head is not None
        if head.status == 200 and parse_media_type(head) == "text/event-stream":
            return EventStream(self)
        self.close()
        if head.status < 300:
            raise ForeignResponse(head)
        body = self._parser.take_body()
        check_base_path_was_stripped(call, self.node.url.base_path, head, body)
        raise parse_error_response(head, body)

    async def send_head(self, call: ClientRequest, timeout_s: float, body_bytes: int) -> None:
        """Send the head of a transfer. The caller sends the body with `send_bytes`."""
        await self.send_bytes(self._build_head(call, body_bytes), timeout_s)

    def _build_head(self, call: ClientRequest, body_bytes: int) -> bytes:
        """Begin the next exchange, and return the head of its request."""
        self._parser.reset()
        length_header = f"Content-Length: {body_bytes}\r\n" if call.method != "GET" else ""
        self._exchange_id = f"hc-{os.getpid()}-{monotonic_ns():x}"
        lines = f"{self._credentials.build_headers(self.node)}X-Request-Id: {self._exchange_id}\r\n"
        lines += f"{call.headers}{length_header}{'' if call.is_batchable else _PROGRESS_HEADER}"
        text = f"{call.method} {self.node.url.base_path}{call.target} HTTP/1.1\r\n{lines}\r\n"
        return HiddenBytes(text.encode())  # It contains the token.

    async def send_bytes(self, data: bytes, timeout_s: float) -> None:
        """Send raw bytes of the request."""
        try:
            self._stream.queue(data)
            await self._stream.drain(timeout_s)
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
            except ResponseOverdue:
                break
        return self._parser.head is None

    async def read_head(self, until_s: float) -> ResponseHead:
        """Read the status and the headers of the response."""
        while self._parser.head is None:
            await self._receive_into_parser(until_s - monotonic())
            if self._parser.is_continued:
                self._progress_s = monotonic()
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
        except TimeoutError as error:
            raise ResponseOverdue(describe_error(error)) from error
        except (OSError, MalformedResponse) as error:
            is_old = not self.is_new and self._parser.head is None
            raise ResponseLost(describe_error(error), is_old=is_old) from error

    @property
    def is_reusable(self) -> bool:
        """Whether the response is complete and the connection can carry another request."""
        return self._parser.is_complete and self._parser.keeps_alive


class EventStream:
    """A stream of server-sent events from one node, for one task. The caller must close it."""

    def __init__(self, connection: HttpConnection) -> None:
        self.node = connection.node
        self.connection = connection
        self._events = EventParser()
        self._pending_end: list[ServerSentEvent] = []
        self.close = connection.close
        self.abort = connection.abort

    async def read_events(self) -> list[ServerSentEvent]:
        """Wait for at least one event, and return all that have arrived.

        Raises:
            ResponseOverdue: The node is silent. The stream can still be read.
            ResponseLost: The stream broke.
            HeroctlError: The node ended the stream with this error.
        """
        events = self._pending_end
        self._pending_end = []
        while not events:
            data = await self._read_chunk(retry.SILENCE_S)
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
