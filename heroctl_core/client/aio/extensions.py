"""The tables of services that carry nodes: calls that change their rows, and reads."""

from __future__ import annotations

import base64
import builtins

from ...cache.async_cache import AsyncLocalCopy, begin
from ...catalogue.values import invalid
from ...values.rows import ExtensionRow, Written
from ..cache_source import Copying
from ..documents import value_in
from ..wire import path_of
from .resources import Consistency, Request, paged


class ExtensionTable:
    """The rows of one extension."""

    def __init__(self, name: str, request: Request, copying: Copying) -> None:
        self._section, self._path = f"ext-{name}", path_of("extensions", name)
        self._request, self._copying = request, copying

    async def call(self, payload: bytes, *, request_id: bytes | str | None = None) -> Written:
        """Has the extension apply a payload, on every node alike. Its Refusal is CommandRejected;
        NotApplied while a voter has not registered it."""
        if type(payload) is not bytes:
            raise invalid(f"a payload of {self._section} must be bytes")
        body = {"payload": base64.b64encode(payload).decode()}
        told = await self._request("POST", self._path, body=body, request_id=request_id)
        return Written(told.body["revision"])

    async def get(self, key: str, *, consistency: Consistency = "linearizable") -> bytes | None:
        """One row, or None."""
        query = {"key": key, "consistency": consistency}
        found = (await self._request("GET", self._path, query=query)).body["items"]
        return value_in(ExtensionRow, found[0]).row if found else None

    async def list(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> builtins.list[ExtensionRow]:
        """The rows by key, behind the key `after`."""
        query = {"prefix": prefix or None, "consistency": consistency}
        found = await paged(self._request, self._path, after, limit, query)
        return [value_in(ExtensionRow, each) for each in found]

    async def follow(self) -> AsyncLocalCopy[bytes]:
        """A local copy of all rows, which is kept right."""
        source = self._copying.source(self._section, lambda each: value_in(ExtensionRow, each).row)
        return await begin(self._section, source)


class Extensions:
    """The tables by the name of their extension, as in `cp.extensions["flags"]`. Whether a node has
    it is known at the first call: else CommandRejected not_found."""

    def __init__(self, request: Request, copying: Copying) -> None:
        self._of = request, copying

    def __getitem__(self, name: str) -> ExtensionTable:
        return ExtensionTable(name, *self._of)
