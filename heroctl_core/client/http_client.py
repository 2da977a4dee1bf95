"""The calls of a Client for people at a terminal: what a request says as the command line needs it,
whole archives, and an answer soon, also where that is no.

Where a service would be patient, each node is asked once here. Any thread.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from time import monotonic, sleep
from typing import Any, Final, Protocol, Self

from .. import limits
from ..base.files import faults
from ..errors import Damaged, HeroctlError, OutcomeUnknown, RightsChanged, Unreachable
from . import wire
from .blocking.calls import Calls, Connection
from .credentials import Credentials
from .dialing import ClientTls, Target
from .discovery import Found
from .intermediaries import media_type
from .response_parser import Head
from .wire import Answer as Answer
from .wire import Call, ForeignResponse, Lost, answer_of, call_of, problem_of, repr_digest
from .wire import Event as Event
from .wire import path_of as path_of
from .wire import with_query as with_query

TIMEOUT_S: Final = 30.0
DESTINATIONS_TIMEOUT_S: Final = 25.0  # a node gives up its destinations sooner
CONTINUE_TIMEOUT_S: Final = 5.0  # then the body is sent without a word of the node
TRANSFER_TIMEOUT_S: Final = 600.0  # a node is silent while it makes or restores a snapshot
OVERLOAD_RETRIES: Final = 5  # of the command line, after a 429


@dataclass(frozen=True, slots=True)
class Received:
    """A finished download. `summary` is what the node says about it."""

    size_bytes: int
    sha256: str
    summary: Mapping[str, Any]


class Source(Protocol):
    """Where an upload comes from."""

    def read(self, size: int, /) -> bytes: ...


class Sink(Protocol):
    """Where a download goes."""

    def write(self, data: bytes, /) -> object: ...


def new_request_id() -> str:
    """A fresh id, 32 hex digits, under which a write may be repeated without a second effect."""
    return wire.new_request_id().hex()


class Client:
    """The cluster of which `targets` are nodes: `https://HOST:PORT`, `unix:PATH`, or `HOST:PORT` on
    this machine. UsageError for a target that is none, or that only TLS could make safe.

    `timeout_s`: how long a call may take. It goes to the first node, and on to the next one when
    that hangs, is gone or has no quorum. `overload_retries`: how often a call is repeated within
    that time after a 429, each time after the pause that Retry-After asks for.
    """

    def __init__(
        self,
        *targets: str,
        token: str | None = None,
        tls: ClientTls | None = None,
        timeout_s: float = TIMEOUT_S,
        overload_retries: int = 0,
    ) -> None:
        found = Found(targets, token, None, tls or ClientTls())
        nodes = [Target(each) for each in targets]
        self.calls = Calls(
            nodes, Credentials(found), is_patient=False, overload_retries=overload_retries
        )
        self._timeout_s = timeout_s
        self._connection: Connection | None = None  # of a transfer or a stream

    @property
    def target(self) -> str:
        """The node that is asked next."""
        return self.calls.nodes.order[0].text

    def get(self, path: str, query: Mapping[str, object] | None = None) -> Answer:
        """The answer to a read."""
        return self.calls.ask(call_of("GET", path, query=query), self._timeout_s)

    def text(self, path: str) -> str:
        """The body of an answer that is no JSON, as /metrics."""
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
        """The answer to a write; OutcomeUnknown, with its request id, when it got lost.
        `timeout_s`: for one that takes longer than the others.

        A lost answer is asked for once more with the same id, unless `retry` is false: the answer
        to a new token holds a secret that a second answer could not repeat.
        """
        call = call_of(method, path, body=body, expect=expect, request_id=request_id)
        if not retry:
            call = replace(call, may_repeat=False)
        return self.calls.ask(call, timeout_s or self._timeout_s)

    def download(
        self,
        path: str,
        query: Mapping[str, object] | None,
        sink: Sink,
        expect: Callable[[int], None] = lambda _: None,
    ) -> Received:
        """Streams an answer into `sink`; Damaged when it is not what the node's digest says.
        `expect` is told the size before the first byte comes."""
        import hashlib  # OpenSSL: each command would wait for it

        digest, count, size = hashlib.sha256(), 0, ""
        connection = self._begin_transfer()
        try:
            connection, head = self._request_transfer(connection, call_of("GET", path, query=query))
            assert head is not None
            if head.status >= 300:
                raise problem_of(head, connection.rest(monotonic() + self._timeout_s))
            if media_type(head).startswith(("text/", "application/json")):
                raise ForeignResponse(head)
            size = head.headers.get("content-length", "")
            expect(int(size or 0))
            while chunk := connection.more(TRANSFER_TIMEOUT_S):
                digest.update(chunk)
                count += len(chunk)
                sink.write(chunk)
        except ForeignResponse as error:
            raise error.to_error(connection.node.text) from error
        except Lost as error:
            if size:
                raise Damaged(f"the download broke off after {count} of {size} bytes") from error
            raise Unreachable(f"{connection.node.text} broke off the download: {error}") from error
        finally:
            self._end_transfer()
        told, ours = head.headers.get("repr-digest", ""), repr_digest(digest.digest())
        if told != ours:
            raise Damaged(f"the download has the digest {ours}, the node said {told or 'none'}")
        summary = json.loads(head.headers.get("x-heroctl-snapshot", "{}"))
        return Received(count, digest.hexdigest(), summary)

    def upload(
        self,
        path: str,
        query: Mapping[str, object],
        source: Source,
        size_bytes: int,
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        """Sends `source` as the body of a POST; the node's answer. Never repeated. The body waits
        for a word of the node (RFC 9110, 10.1.1): one that refuses it gets no large archive."""
        told = {"Content-Type": "application/octet-stream", "Expect": "100-continue"}
        call = call_of("POST", path, query=query, headers={**told, **(headers or {})})
        connection = self._begin_transfer()
        try:
            connection, early_response = self._request_transfer(connection, call, size_bytes)
            if early_response is None:
                while chunk := _read(source):
                    connection.push(chunk, TRANSFER_TIMEOUT_S)
            until_s = monotonic() + TRANSFER_TIMEOUT_S
            return answer_of(connection.head(until_s), connection.rest(until_s))
        except Lost as error:
            if isinstance(error, ForeignResponse) and not error.may_have_reached_node:
                raise error.to_error(connection.node.text) from error
            message = f"{connection.node.text} broke off: {error}"
            raise OutcomeUnknown(message, hint=error.hint) from error
        finally:
            self._end_transfer()

    def events(self, path: str, query: Mapping[str, object] | None = None) -> Iterator[Event]:
        """Server-sent events, one by one, as they come. When the node ends them, the error that it
        gives; Unreachable when the connection breaks. Go on with the last cursor."""
        self._turn_to_ready()
        stream = self.calls.events(call_of("GET", path, query=query), self._timeout_s)
        self._connection = stream.connection
        try:
            while True:
                yield from stream.take()
        except Lost as error:
            raise Unreachable(f"{stream.node.text} broke off: {error}") from error
        except RightsChanged as error:  # of a token that has ended: no stream will begin again
            raise error.__cause__ or error from None
        finally:
            self._end_transfer()

    def open(self) -> Self:
        """Connects; otherwise the first call does. Unreachable when no node is there."""
        self.calls.keep(self.calls.connection(self._timeout_s))
        return self

    def close(self) -> None:
        """Closes the connections; the next call opens others."""
        self.calls.close()

    def hang_up(self) -> None:
        """Ends the transfer or stream that another thread waits in. Any thread."""
        if (connection := self._connection) is not None:
            connection.hang_up()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _turn_to_ready(self) -> None:
        """What is streamed cannot go on at another node: it begins at one that takes writes."""
        if len(self.calls.nodes.order) > 1:
            with suppress(HeroctlError):  # then the call itself says what is wrong
                ready = replace(call_of("GET", "/readyz"), is_bound=False)
                self.calls.ask(ready, self._timeout_s)

    def _begin_transfer(self) -> Connection:
        self._turn_to_ready()
        self._connection = self.calls.connection(self._timeout_s)
        return self._connection

    def _request_transfer(
        self, connection: Connection, call: Call, upload_bytes: int | None = None
    ) -> tuple[Connection, Head | None]:
        """Send the head of a transfer, and repeat it on a new connection after a 429.

        Returns:
            The connection, and the response head, or None if the upload's body may follow.
        """
        tries = self.calls.begin_tries(call, self._timeout_s)
        while True:
            connection.send(call, TRANSFER_TIMEOUT_S, b"", upload_bytes)
            if upload_bytes is not None and connection.is_invited(CONTINUE_TIMEOUT_S):
                return connection, None
            head = connection.head(monotonic() + TRANSFER_TIMEOUT_S)
            if head.status != 429:
                return connection, head
            error = problem_of(head, connection.rest(monotonic() + self._timeout_s))
            self._end_transfer()
            sleep(tries.refused(connection.node, error, monotonic()))
            connection = self._connection = self.calls.connection(self._timeout_s)

    def _end_transfer(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


def first_reachable(
    targets: Sequence[str],
    *,
    token: str | None = None,
    tls: ClientTls | None = None,
    timeout_s: float = TIMEOUT_S,
) -> Client:
    """A client of the cluster whose nodes are at `targets`; Unreachable naming all of them when no
    node answers."""
    hint = "start it (heroctl server, heroctl dev), or name one: --addr HOST:PORT"
    if not targets:
        raise Unreachable("no address of a node is known", hint=hint)
    try:
        return Client(
            *targets, token=token, tls=tls, timeout_s=timeout_s, overload_retries=OVERLOAD_RETRIES
        ).open()
    except Unreachable as error:
        error.hint = error.hint or hint
        raise


def _read(source: Source) -> bytes:
    """The next bytes. What the disk says here is not of the connection."""
    with faults(getattr(source, "name", "the archive")):
        return source.read(limits.MIB)
