"""The rows of one kind for a local copy, from whichever node tells them.

A thread reads them for the client of asyncio, too: a loop that is busy leaves no copy behind, and a
hundred thousand rows keep no loop waiting.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Sequence
from time import monotonic
from typing import Any, Final, Generic, TypeVar

from ..cache.contents import Contents
from ..errors import NodeFault, NotApplied, Unreachable, UsageError
from .blocking.backend import home
from .blocking.calls import Calls, EventStream
from .credentials import Credentials
from .dialing import Target
from .documents import Document
from .wire import Event, Lost, call_of

T = TypeVar("T")

_BEGIN_S: Final = 5.0
_SILENCE_S: Final = 6.0  # a node says something every two seconds
_BEHIND_S: Final = 10.0  # a node that is so far behind the cluster is left for another one


class Copying:
    """Makes the sources of one client's copies."""

    def __init__(self, targets: Sequence[Target], credentials: Credentials) -> None:
        self.calls = Calls(targets, credentials)

    def source(self, place: str, value_of: Callable[[Document], T]) -> CopiedOverHttp[T]:
        """Of the rows in that place of the API, as `value_of` makes them of a document."""
        return CopiedOverHttp(self.calls, place.rpartition("/")[2], value_of)


class CopiedOverHttp(Generic[T]):
    """See copies.follower.Source."""

    def __init__(self, calls: Calls, collection: str, value_of: Callable[[Document], T]) -> None:
        self._calls = calls
        self._collection = collection
        self._value_of = value_of
        self._open: tuple[object, EventStream] | None = None  # with the process that it belongs to
        self._has_news = True
        self._is_closed = False

    def tell(self, contents: Contents[T], told: threading.Event) -> None:
        """Goes on from the cursor, or with all rows: the node decides."""
        stream = self._begin(contents.cursor)
        self._open, self._has_news = (home(), stream), True
        try:
            while not self._is_closed:
                for event in stream.take(_SILENCE_S):
                    self._take(contents, event)
                told.set()
        except (Lost, NodeFault) as error:
            self._calls.nodes.leave(stream.node, monotonic())
            raise Unreachable(f"{stream.node.text}: {error}", hint=error.hint) from error
        finally:
            self._open = None
            stream.close()

    def _begin(self, cursor: str | None) -> EventStream:
        query = {"prefix": f"{self._collection}/", "rows": 1, "since": cursor}
        nodes = self._calls.nodes
        try:
            return self._calls.events(call_of("GET", "/v1/watch", query=query), _BEGIN_S)
        except UsageError as error:  # while a cluster is upgraded the next node may know `rows`
            nodes.leave(nodes.choose(monotonic()), monotonic())
            told = f"a node of an earlier release tells no rows to copies: {error}"
            raise NotApplied(told, hint="upgrade the nodes") from error

    def wake(self) -> None:
        """Nothing to do: each change comes at once, and a word of the rest every two seconds."""

    def close(self) -> None:
        """See Source."""
        self._is_closed = True
        if self._open is not None:
            its_home, stream = self._open
            if its_home == home():  # else it is the parent's, which goes on with it
                stream.hang_up()

    def _take(self, contents: Contents[T], event: Event) -> None:
        body: Any = event.body
        if event.name == "rows":
            contents.begin_rows()
        elif event.name == "bookmark":
            age_s = math.inf if body["age_s"] is None else body["age_s"]
            contents.reach(event.cursor, age_s)
            if age_s > _BEHIND_S and not self._has_news:
                raise Lost("the node is behind the cluster")
            self._has_news = False
        elif event.name in ("put", "delete"):
            value = None if event.name == "delete" else self._value_of(body["value"])
            contents.change(event.cursor, body["revision"], body["name"], value)
            self._has_news = True
