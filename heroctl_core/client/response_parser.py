"""Parse HTTP/1.1 responses (RFC 9112) with httptools. This module does no I/O.

The standard library's http.client takes three times as long per response, and cannot be used with
asyncio.
"""

from __future__ import annotations

from collections.abc import Mapping

import httptools

from ..base.deferred import dataclass
from ..base.hidden_values import HiddenBytes


@dataclass(slots=True)
class ResponseHead:
    """The status of a response, and its headers by lower-case name."""

    status: int
    headers: Mapping[str, str]


class MalformedResponse(Exception):
    """The received bytes are not a valid, complete HTTP response."""


class ResponseParser:
    """An incremental parser for the successive responses on one connection."""

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._chunks: list[bytes] = []
        self._headers: dict[str, str] = {}
        self.reset()

    def reset(self) -> None:
        self._headers = {}
        self.head: ResponseHead | None = None  # None until all headers have arrived.
        self.is_complete = False
        self.is_continued = False  # Whether a 100 Continue has arrived (RFC 9110, 10.1.1).
        self.keeps_alive = False

    def feed(self, data: bytes) -> None:
        """Parse received bytes. Empty `data` means that the peer closed the connection."""
        if not data:
            self._handle_eof()
            return
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # No input makes a callback fail, so a signal handler raised this, for example on
            # Ctrl-C. The caller would retry after a MalformedResponse and lose the signal.
            raise (error.__context__ or error) from None
        except httptools.HttpParserError as error:
            data = HiddenBytes(data)
            raise MalformedResponse(f"the response is not valid HTTP: {error}") from error

    def take_body(self) -> bytes:
        """Return the body bytes that have arrived since the last call."""
        if len(self._chunks) == 1:
            return self._chunks.pop()
        data = b"".join(self._chunks)
        self._chunks.clear()
        return data

    def _handle_eof(self) -> None:
        """Handle end-of-file, which completes only a body without a declared length."""
        head = self.head
        if head is None or not {"content-length", "transfer-encoding"}.isdisjoint(head.headers):
            raise MalformedResponse("the connection was closed unexpectedly")
        self.is_complete = True

    # Callbacks for httptools.

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status >= 200:
            self.head = ResponseHead(status, self._headers)
            self.keeps_alive = self._parser.should_keep_alive()
        else:
            self.is_continued = True
            self._headers = {}

    def on_body(self, body: bytes) -> None:
        self._chunks.append(body)

    def on_message_complete(self) -> None:
        self.is_complete = self.head is not None
