# Made by scripts/generate from aio/extensions.py
"""The client's access to the tables that embedding services add to the replicated state."""

from __future__ import annotations

import base64
import builtins
from collections.abc import Callable
from typing import TypeVar

from ...cache.blocking_cache import LocalCopy
from ...cache.contents import OnChange
from ...services.values import invalid_input
from ...values.rows import CallResult, ExtensionRow
from ..documents import Part, parse_call_result, parse_value
from ..wire import build_path
from .client import Client
from .resources import Consistency, RemoteService, fetch_all_pages

T = TypeVar("T")


class ExtensionTable(RemoteService):
    """The table of one extension."""

    def __init__(self, name: str, client: Client) -> None:
        super().__init__(client)
        self._section = f"ext-{name}"
        self._path = build_path("extensions", name)

    def call(
        self, payload: bytes, *, request_id: bytes | str | None = None
    ) -> CallResult[bytes | None]:
        """Pass a payload to the extension's `apply` function, and replicate its changes.

        A node that has the extension runs the call. A Refusal raises CommandRejected, and an
        exception in `apply` raises Invalid.

        Args:
            payload: The bytes to pass to `apply`.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write, and the result if `apply` returned a Reply.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        body = self.call_command(payload).document
        reply = (self._request("POST", self._path, body=body, request_id=request_id)).body
        result = parse_call_result(reply)
        return CallResult(reply["revision"], None if result is False else result, result is False)

    def call_command(self, payload: bytes) -> Part:
        """Build a call for `transaction` or `submit`. Nothing is sent yet.

        Args:
            payload: The bytes to pass to `apply`.

        Raises:
            Invalid: The payload is not bytes.
        """
        if type(payload) is not bytes:
            raise invalid_input(f"a payload of {self._section} must be bytes")
        return Part("call", self._section, "", {"payload": base64.b64encode(payload).decode()})

    def get(self, key: str, *, consistency: Consistency = "linearizable") -> bytes | None:
        """Read one row of the extension.

        Args:
            key: The key of the row.
            consistency: "linearizable", or "stale" to read the node's local state.

        Returns:
            The row, or None if it does not exist.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
        """
        query = {"key": key, "consistency": consistency}
        documents = (self._request("GET", self._path, query=query)).body["items"]
        return parse_value(ExtensionRow, documents[0]).row if documents else None

    def list(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> builtins.list[ExtensionRow]:
        """Return the extension's rows, sorted by key.

        Args:
            prefix: Return only keys that start with this prefix.
            limit: The maximum number of results, or None for all.
            after: Return only keys that sort after this one.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
        """
        query = {"prefix": prefix or None, "consistency": consistency}
        documents = fetch_all_pages(self._client, self._path, after, limit, query)
        return [parse_value(ExtensionRow, document) for document in documents]

    def follow(
        self, prefix: str = "", *, on_change: Callable[[str, bytes | None], object] | None = None
    ) -> LocalCopy[bytes]:
        """Load all rows into a local cache by key, which is updated in the background.

        Args:
            prefix: Include only the keys that start with this prefix.
            on_change: A function that receives the key and the new value, or None for a deletion,
                of each later change. It runs on the cache's thread, or under asyncio in the event
                loop.

        Returns:
            The cache. Close it when you are done.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
        """
        return self._follow_decoded(lambda _, row: row, prefix, on_change)

    def _follow_decoded(
        self, decode: Callable[[str, bytes], T], prefix: str, on_change: OnChange[T] | None
    ) -> LocalCopy[T]:
        return self._follow(
            self._section,
            self._section,
            lambda document: decode(document["name"], parse_value(ExtensionRow, document).row),
            prefix,
            on_change,
        )


class Extensions(RemoteService):
    """The extension tables by name, as in `client.extensions["flags"]`.

    An unknown name is detected by the first request, which raises NotFound.
    """

    def __getitem__(self, name: str) -> ExtensionTable:
        return ExtensionTable(name, self._client)
