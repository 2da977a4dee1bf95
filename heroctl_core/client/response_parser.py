"""Answers of a node, from bytes to values: HTTP/1.1 (RFC 9112) as httptools reads it. Pure.

The standard library's http.client takes three times as long for an answer, and cannot be used with
asyncio.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import httptools


@dataclass(slots=True)
class Head:
    """The status of an answer, and its headers by their names in lower case."""

    status: int
    headers: Mapping[str, str]


class BadAnswer(Exception):
    """These bytes are no HTTP."""


class Reader:
    """Reads the answers of one connection, one after another."""

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._chunks: list[bytes] = []
        self._headers: dict[str, str] = {}
        self.begin()

    def begin(self) -> None:
        """The next answer may come."""
        self._headers = {}
        self.head: Head | None = None  # until it is there
        self.is_whole = False
        self.is_continued = False  # the node asked for the body that waits (RFC 9110, 10.1.1)
        self.keeps_alive = False

    def feed(self, data: bytes) -> None:
        """Takes what has come; nothing: the other side has ended."""
        if not data:
            self._end()
            return
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            raise BadAnswer(f"no answer in HTTP: {error}") from error

    def take(self) -> bytes:
        """The part of the body that has come since the last time."""
        if len(self._chunks) == 1:
            return self._chunks.pop()
        data = b"".join(self._chunks)
        self._chunks.clear()
        return data

    def _end(self) -> None:
        """Without a length the body goes until the end of the connection."""
        head = self.head
        if head is None or not {"content-length", "transfer-encoding"}.isdisjoint(head.headers):
            raise BadAnswer("the connection broke off")
        self.is_whole = True

    # -- httptools calls these

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status >= 200:
            self.head = Head(status, self._headers)
            self.keeps_alive = self._parser.should_keep_alive()
        else:
            self.is_continued = True
            self._headers = {}

    def on_body(self, body: bytes) -> None:
        self._chunks.append(body)

    def on_message_complete(self) -> None:
        self.is_whole = self.head is not None
