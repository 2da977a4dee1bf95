"""What every kind of named resource has, over HTTP: the calls of an embedded control plane."""

from __future__ import annotations

import builtins
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, ClassVar, Final, Generic, Literal

from ...base.quoting import quote
from ...cache.async_cache import AsyncLocalCopy, begin
from ...catalogue.values import check_expect, check_name, check_new_name, text_map
from ...errors import CommandRejected, UsageError
from ...state.names import name_fault
from ...values.rows import Written
from ...values.value import V
from ..cache_source import Copying
from ..documents import Part, value_in
from ..wire import Answer, path_of

_PAGE_ITEMS: Final = 1000  # at most
Consistency = Literal["linearizable", "stale"]
Request = Callable[..., Awaitable[Answer]]


class Listed(Generic[V]):
    """Gets and lists the rows of one kind."""

    noun: ClassVar[str]  # "job" in a document, and in the message "job web does not exist"
    place: ClassVar[str]  # in the path, as in /v1/jobs/web
    value: type[V]

    def __init__(self, request: Request, copying: Copying) -> None:
        self._request = request
        self._copying = copying

    async def get(self, name: str, *, consistency: Consistency = "linearizable") -> V:
        """The one of that name; CommandRejected not_found."""
        return await self._get(name, consistency=consistency)

    async def list(
        self,
        prefix: str = "",
        *,
        labels: Mapping[str, str] | str | None = None,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> builtins.list[V]:
        """Those that the caller may see, by name, behind the name `after`, which have all of
        `labels` or fit them as a selector: `team in (shop, web), tier != db`. More than a thousand
        come in pages, each as it is when it is read."""
        query = {"prefix": prefix or None, "consistency": consistency, **labelled(labels)}
        found = await paged(self._request, f"/v1/{self.place}", after, limit, query)
        return [value_in(self.value, each) for each in found]

    async def follow(self) -> AsyncLocalCopy[V]:
        """A local copy of all that the caller may see, by name, which is kept right: for who reads
        the same rows all the time. It lives until its own `close()`. What is in no row is left out,
        as in a stale read, and values of secrets."""
        source = self._copying.source(self.place, partial(value_in, self.value))
        return await begin(self.noun, source)

    def expectation(self, name: str, revision: int) -> Part:
        """A part of a transaction: the row must be at that revision; 0: it must not exist."""
        check_name(self.noun, name)
        check_expect(revision)
        return Part("expect", self.noun, name, expect=revision)

    async def _get(self, name: str, **query: object) -> V:
        if isinstance(name, str) and name_fault(name) is not None:  # no row has such a name
            raise CommandRejected("not_found", f"{self.noun} {name} does not exist")
        return value_in(self.value, await self._read(self._path(name), **query))

    async def _read(self, path: str, **query: object) -> Any:
        return (await self._request("GET", path, query=query)).body

    def _path(self, name: str) -> str:
        return path_of(*self.place.split("/"), check_name(self.noun, name))


class Resource(Listed[V]):
    """Gets, lists, puts and deletes the rows of one kind."""

    async def delete(
        self, name: str, *, expect: int | None = None, request_id: bytes | str | None = None
    ) -> Written:
        """Drops the one of that name. CommandRejected not_found, and conflict while others need it
        or when it is not at revision `expect`."""
        return await self._write(self.delete_command(name, expect=expect), request_id)

    def delete_command(self, name: str, *, expect: int | None = None) -> Part:
        """The same as a part of a transaction."""
        check_name(self.noun, name)
        check_expect(expect)
        return Part("delete", self.noun, name, expect=expect)

    def _put(self, name: str, document: Mapping[str, object], expect: int | None) -> Part:
        check_new_name(self.noun, name)
        check_expect(expect)
        return Part("put", self.noun, name, document, expect)

    async def _write(self, part: Part, request_id: bytes | str | None) -> Written:
        return Written((await self._send(part, request_id))["revision"])

    async def _send(self, part: Part, request_id: bytes | str | None) -> Any:
        method, body = ("DELETE", None) if part.action == "delete" else ("PUT", part.document)
        sent = {"body": body, "expect": part.expect, "request_id": request_id}
        return (await self._request(method, self._path(part.name), **sent)).body


class Versioned(Resource[V]):
    """A kind whose rows keep their last versions."""

    async def get(
        self, name: str, *, version: int | None = None, consistency: Consistency = "linearizable"
    ) -> V:
        """The one of that name, as it is or as it was in a former version; CommandRejected
        not_found."""
        return await self._get(name, version=version, consistency=consistency)

    async def history(
        self, name: str, *, consistency: Consistency = "linearizable"
    ) -> builtins.list[V]:
        """The versions that are kept, the present one first. Secrets are without their values."""
        path = path_of(f"{self.noun}-history", check_name(self.noun, name))
        page = await self._read(path, consistency=consistency)
        return [value_in(self.value, each) for each in page["items"]]

    async def revert(
        self,
        name: str,
        *,
        to: int | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Writes a former version again, as a new one: that number, or the one before. Conflict
        when somebody else writes at the same moment: two who go back must not go back twice."""
        check_expect(expect)
        path = path_of(f"{self.noun}-revert", check_name(self.noun, name))
        body = {"version": to}
        told = await self._request("POST", path, body=body, expect=expect, request_id=request_id)
        return Written(told.body["revision"])


async def paged(
    request: Request, path: str, after: str | None, limit: int | None, query: Mapping[str, object]
) -> list[dict[str, Any]]:
    """The documents of a list, page by page."""
    if limit is not None and (type(limit) is not int or limit < 1):
        raise UsageError(f"limit is {quote(limit)}, not a number from 1")
    found: list[dict[str, Any]] = []
    while True:
        left = None if limit is None else min(limit - len(found), _PAGE_ITEMS)
        page = (await request("GET", path, query={**query, "after": after, "limit": left})).body
        found += page["items"]
        after = page["next"]
        if after is None or len(found) == limit:
            return found


def labelled(labels: Mapping[str, str] | str | None) -> dict[str, str]:
    """The labels that are wanted, or a selector, as parameters of a query."""
    if isinstance(labels, str):
        return {"selector": labels} if labels else {}
    return {f"label.{key}": value for key, value in text_map("labels", labels).items()}
