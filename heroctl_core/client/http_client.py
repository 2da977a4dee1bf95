"""The command line's HTTP client, for raw requests, archive transfers and event streams.

Unlike the library client, it tries each node only once, so that an interactive user gets a quick
result even if it is an error. Thread-safe.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from time import monotonic, sleep
from typing import Any, Final, Protocol, Self

from .. import limits
from ..base.files import wrap_os_errors
from ..errors import Damaged, HeroctlError, OutcomeUnknown, RightsChanged, Unreachable
from . import wire
from .blocking.calls import ClientTransport, HttpConnection
from .credentials import ClientCredentials
from .dialing import ClientTls, NodeAddress
from .discovery import ConnectionSettings
from .intermediaries import parse_media_type
from .response_parser import ResponseHead
from .wire import Answer as Answer
from .wire import (
    ApiCall,
    ForeignResponse,
    ResponseLost,
    build_call,
    format_repr_digest,
    parse_error_response,
    parse_response,
)
from .wire import ServerSentEvent as ServerSentEvent
from .wire import build_path as build_path
from .wire import with_query as with_query

TIMEOUT_S: Final = 30.0
DESTINATIONS_TIMEOUT_S: Final = 25.0  # A node times out on its destinations sooner.
CONTINUE_TIMEOUT_S: Final = 5.0  # After this, the body is sent without a 100 Continue.
TRANSFER_TIMEOUT_S: Final = 600.0  # A node is silent while it creates or restores a snapshot.
OVERLOAD_RETRIES: Final = 5  # How often the command line retries after a 429.


@dataclass(frozen=True, slots=True)
class Download:
    """A finished download. `summary` is the node's description of the snapshot."""

    size_bytes: int
    sha256: str
    summary: Mapping[str, Any]


class UploadSource(Protocol):
    """A readable binary stream to upload."""

    def read(self, size: int, /) -> bytes: ...


class DownloadSink(Protocol):
    """A writable binary stream that receives a download."""

    def write(self, data: bytes, /) -> object: ...


def new_request_id() -> str:
    """Return a new idempotency key of 32 hex digits, which makes a write safe to retry."""
    return wire.new_request_id().hex()


class Client:
    """A fail-fast client for the cluster whose nodes are at `targets`.

    A target is `https://HOST:PORT`, `unix:PATH`, or `HOST:PORT` on this machine. An invalid target,
    or a remote one without TLS, raises UsageError.

    A request takes at most `timeout_s`. It goes to the first node, and then to the next if that one
    hangs, is down or has no quorum. After a 429 it is retried up to `overload_retries` times within
    the timeout, each time after the delay in Retry-After.
    """

    def __init__(
        self,
        *targets: str,
        token: str | None = None,
        tls: ClientTls | None = None,
        timeout_s: float = TIMEOUT_S,
        overload_retries: int = 0,
    ) -> None:
        settings = ConnectionSettings(targets, token, None, tls or ClientTls())
        nodes = [NodeAddress(target) for target in targets]
        self.calls = ClientTransport(
            nodes, ClientCredentials(settings), is_patient=False, overload_retries=overload_retries
        )
        self._timeout_s = timeout_s
        self._connection: HttpConnection | None = None  # The active transfer or event stream.

    @property
    def target(self) -> str:
        """The address of the node that receives the next request."""
        return self.calls.nodes.order[0].text

    def get(self, path: str, query: Mapping[str, object] | None = None) -> Answer:
        """Send a GET request and return the response."""
        return self.calls.request(build_call("GET", path, query=query), self._timeout_s)

    def get_text(self, path: str) -> str:
        """Send a GET request and return a body that is not JSON, such as that of /metrics."""
        return str(self.get(path).body)

    def write(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        expect: int | None = None,
        request_id: str | None = None,
        retry: bool = True,
        timeout_s: float | None = None,
    ) -> Answer:
        """Send a write request and return the response. `timeout_s` overrides the default.

        If the response is lost, the request is repeated once with the same id, unless `retry` is
        false. The response for a new token, for example, holds a secret that a second response
        could not repeat.

        Raises:
            OutcomeUnknown: The response was lost. The error carries the request id.
        """
        call = build_call(method, path, body=body, expect=expect, request_id=request_id)
        if not retry:
            call = replace(call, may_repeat=False)
        return self.calls.request(call, timeout_s or self._timeout_s)

    def download(
        self,
        path: str,
        query: Mapping[str, object] | None,
        sink: DownloadSink,
        expect: Callable[[int], None] = lambda _: None,
    ) -> Download:
        """Stream a response into `sink`. `expect` is called with the size before the first byte.

        Raises:
            Damaged: The download is incomplete or does not match the node's digest.
        """
        import hashlib  # This loads OpenSSL, which would slow down every command.

        digest, count, size = hashlib.sha256(), 0, ""
        connection = self._begin_transfer()
        try:
            connection, head = self._request_transfer(
                connection, build_call("GET", path, query=query)
            )
            assert head is not None
            if head.status >= 300:
                raise parse_error_response(
                    head, connection.read_body(monotonic() + self._timeout_s)
                )
            if parse_media_type(head).startswith(("text/", "application/json")):
                raise ForeignResponse(head)
            size = head.headers.get("content-length", "")
            expect(int(size or 0))
            while chunk := connection.read_chunk(TRANSFER_TIMEOUT_S):
                digest.update(chunk)
                count += len(chunk)
                sink.write(chunk)
        except ForeignResponse as error:
            raise error.to_error(connection.node.text) from error
        except ResponseLost as error:
            if size:
                raise Damaged(
                    f"the download was interrupted after {count} of {size} bytes"
                ) from error
            raise Unreachable(
                f"the download from {connection.node.text} was interrupted: {error}"
            ) from error
        finally:
            self._end_transfer()
        expected, actual = head.headers.get("repr-digest", ""), format_repr_digest(digest.digest())
        if expected != actual:
            raise Damaged(
                f"the download has the digest {actual}, but the node reported {expected or 'none'}"
            )
        summary = json.loads(head.headers.get("x-heroctl-snapshot", "{}"))
        return Download(count, digest.hexdigest(), summary)

    def upload(
        self,
        path: str,
        query: Mapping[str, object],
        source: UploadSource,
        size_bytes: int,
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        """Send `source` as the body of a POST, and return the response. The body is never resent.

        The body waits for a 100 Continue (RFC 9110, 10.1.1), so a node that refuses the request
        does not receive a large archive.
        """
        defaults = {"Content-Type": "application/octet-stream", "Expect": "100-continue"}
        call = build_call("POST", path, query=query, headers={**defaults, **(headers or {})})
        connection = self._begin_transfer()
        try:
            connection, early_response = self._request_transfer(connection, call, size_bytes)
            if early_response is None:
                while chunk := _read_chunk(source):
                    connection.send_bytes(chunk, TRANSFER_TIMEOUT_S)
            until_s = monotonic() + TRANSFER_TIMEOUT_S
            return parse_response(connection.read_head(until_s), connection.read_body(until_s))
        except ResponseLost as error:
            if isinstance(error, ForeignResponse) and not error.may_have_reached_node:
                raise error.to_error(connection.node.text) from error
            message = f"lost the connection to {connection.node.text}: {error}"
            raise OutcomeUnknown(message, hint=error.hint) from error
        finally:
            self._end_transfer()

    def stream_events(
        self, path: str, query: Mapping[str, object] | None = None
    ) -> Iterator[ServerSentEvent]:
        """Yield server-sent events as they arrive. To resume, pass the last cursor in `query`.

        Raises:
            HeroctlError: The node ended the stream with this error.
            Unreachable: The connection was lost.
        """
        self._select_ready_node()
        stream = self.calls.open_event_stream(build_call("GET", path, query=query), self._timeout_s)
        self._connection = stream.connection
        try:
            while True:
                yield from stream.read_events()
        except ResponseLost as error:
            raise Unreachable(f"lost the connection to {stream.node.text}: {error}") from error
        # If the token is no longer valid, a new stream would fail too, so report the cause.
        except RightsChanged as error:
            raise error.__cause__ or error from None
        finally:
            self._end_transfer()

    def open(self) -> Self:
        """Connect now rather than on the first request. Raise Unreachable if no node responds."""
        self.calls.add_to_pool(self.calls.open_connection(self._timeout_s))
        return self

    def close(self) -> None:
        """Close all connections. A later request opens new ones."""
        self.calls.close()

    def abort(self) -> None:
        """Abort the transfer or stream on which another thread is waiting. Thread-safe."""
        if (connection := self._connection) is not None:
            connection.abort()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _select_ready_node(self) -> None:
        """Switch to a node that accepts writes, because a stream cannot fail over once started."""
        if len(self.calls.nodes.order) > 1:
            with suppress(HeroctlError):  # The real request will report the problem.
                ready = replace(build_call("GET", "/readyz"), is_bound=False)
                self.calls.request(ready, self._timeout_s)

    def _begin_transfer(self) -> HttpConnection:
        self._select_ready_node()
        self._connection = self.calls.open_connection(self._timeout_s)
        return self._connection

    def _request_transfer(
        self, connection: HttpConnection, call: ApiCall, upload_bytes: int | None = None
    ) -> tuple[HttpConnection, ResponseHead | None]:
        """Send the head of a transfer, and repeat it on a new connection after a 429.

        Returns:
            The connection, and the response head, or None if the upload's body may follow.
        """
        tries = self.calls.create_retry_state(call, self._timeout_s)
        while True:
            connection.send(call, TRANSFER_TIMEOUT_S, b"", upload_bytes)
            if upload_bytes is not None and connection.wait_for_continue(CONTINUE_TIMEOUT_S):
                return connection, None
            head = connection.read_head(monotonic() + TRANSFER_TIMEOUT_S)
            if head.status != 429:
                return connection, head
            error = parse_error_response(head, connection.read_body(monotonic() + self._timeout_s))
            self._end_transfer()
            sleep(tries.handle_error_response(connection.node, error, monotonic()))
            connection = self._connection = self.calls.open_connection(self._timeout_s)

    def _end_transfer(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


def connect_to_first_reachable(
    targets: Sequence[str],
    *,
    token: str | None = None,
    tls: ClientTls | None = None,
    timeout_s: float = TIMEOUT_S,
) -> Client:
    """Return a client that is connected to the first reachable node in `targets`.

    Raises:
        Unreachable: No node responded. The message lists all of them.
    """
    hint = "start a node (heroctl server, heroctl dev), or specify one: --addr HOST:PORT"
    if not targets:
        raise Unreachable("no node address is known", hint=hint)
    try:
        return Client(
            *targets, token=token, tls=tls, timeout_s=timeout_s, overload_retries=OVERLOAD_RETRIES
        ).open()
    except Unreachable as error:
        error.hint = error.hint or hint
        raise


def _read_chunk(source: UploadSource) -> bytes:
    """Read the next chunk to upload, reporting a disk error as a file error, not a network one."""
    with wrap_os_errors(getattr(source, "name", "the archive")):
        return source.read(limits.MIB)
