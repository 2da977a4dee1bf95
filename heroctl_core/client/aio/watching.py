"""The changes of rows, as they come, from whichever node tells them."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import AsyncIterator
from time import monotonic
from typing import Final, Self

from ...errors import NodeFault, RightsChanged
from ...values.rows import Change
from ..documents import change_in
from ..wire import Event, Lost, call_of
from .backend import sleep
from .calls import Calls, EventStream

_PAUSE_S: Final = 0.1  # at most: all watchers of a node that ends come to the others


class Watch:
    """The changes that one watcher wants, in the order of the log: an iterator for one task,
    and a context manager. When its node ends, it goes on at another one, and nothing is missed."""

    def __init__(self, calls: Calls, prefix: str, since: str | None, within_s: float) -> None:
        self._calls, self._within_s = calls, within_s
        self._prefix = prefix
        self._stream: EventStream | None = None
        self._events: deque[Event] = deque()
        self.cursor = since  # where to go on later: everything up to there was taken
        self.is_closed = False

    async def begin(self) -> Self:
        """What changes from now on will come."""
        await self._fill()
        self.cursor = self._events.popleft().cursor  # of a bookmark
        return self

    async def __aiter__(self) -> AsyncIterator[Change]:
        """Each change as it comes, until the watch is closed. Raises why it cannot go on, as
        Compacted, and Unreachable when there is no node for long."""
        while not self.is_closed:
            if not self._events:
                await self._fill()
                continue
            event = self._events.popleft()
            self.cursor = event.cursor
            if event.name != "bookmark":
                yield change_in(event.body)

    def close(self) -> None:
        """Ends the watch; an iteration that waits ends too. Idempotent, from any thread."""
        self.is_closed = True
        if (stream := self._stream) is not None:
            stream.hang_up()

    async def _fill(self) -> None:
        """Returns when there are events, or the watch is closed."""
        while not self.is_closed and not self._events:
            try:
                if self._stream is None:
                    query = {"prefix": self._prefix or None, "since": self.cursor}
                    call = call_of("GET", "/v1/watch", query=query)
                    self._stream = await self._calls.events(call, self._within_s)
                self._events.extend(await self._stream.take())
            except (Lost, NodeFault, RightsChanged) as error:
                stream, self._stream = self._stream, None
                if stream is not None:
                    stream.close()
                    if not isinstance(error, RightsChanged):
                        self._calls.nodes.leave(stream.node, monotonic())
                await sleep(random.uniform(0, _PAUSE_S))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
