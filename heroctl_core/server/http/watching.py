"""Watches over HTTP, each until one side ends it: changes as server-sent events (events.py).

Who keeps a copy of the rows asks for them, too: they come first, unless what came since the cursor
makes the copy right again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from ... import limits
from ...catalogue.watching.watch import Watch
from ...errors import HeroctlError, NodeFault, RightsChanged
from ...values.rows import Change
from .. import wire
from ..node_interface import Node
from . import events
from .auth import Callers
from .exchange import Exchange
from .initial_sync import ReadingOut
from .pool import Inbox, Pool

_EVENTS_AT_ONCE: Final = events.EVENTS_AT_ONCE
_EVENT_BYTES_AT_ONCE: Final = 256 * limits.KIB  # their JSON may be six times as long
_BOOKMARK_EVERY_S: Final = 2.0  # so soon a reader knows that this node is behind
_READ_TIMEOUT_S: Final = 30.0
# Without the second header, nginx holds events back until its buffer is full.
_STREAM_HEADERS: Final = {"Content-Type": wire.EVENTS_TYPE, "X-Accel-Buffering": "no"}


class Watching:
    """The streams of one server. Everything but `end` is for its loop."""

    def __init__(self, node: Node, pool: Pool, callers: Callers, inbox: Inbox) -> None:
        self._node = node
        self._callers = callers
        self._inbox = inbox
        self._pool = pool
        self._read_out = ReadingOut(node, pool)
        self._watches: set[Watch] = set()
        self._has_ended = False
        self._behind = asyncio.Lock()  # of the one whose turn it is, of those with more to take
        self._events = events.ChangeEvents()

    def end(self) -> None:
        """Tells every watcher that the node stops: by themselves they never end. Any thread."""
        self._has_ended = True  # first: whoever comes now is told when the watch is there
        for watch in tuple(self._watches):
            watch.end(_stopping())

    async def __call__(self, exchange: Exchange, call: wire.Call) -> None:
        """Changes from a cursor or from now on; with `rows` from all that is there, if need be."""
        request, watches = exchange.request, self._node.watches
        prefix = call.query.get("prefix", "")
        # The header first: a browser that connects again has the query with which it began.
        since = request.headers.get("last-event-id") or call.query.get("since") or None
        came = asyncio.Event()

        async def opened(begin: Callable[..., Watch], since: str | None) -> Watch:
            # Never refused for others that wait: a thousand watchers come back at once when a node
            # is started again, and each of them holds one of the connections, which are counted.
            watch = await self._pool.finish(
                lambda: begin(
                    prefix,
                    since=since,
                    actor=exchange.actor,
                    notify=lambda: self._inbox.post(came.set),
                )
            )
            watch.change_of = watches.collections.shared_change
            self._watches.add(watch)
            if self._has_ended:
                watch.end(_stopping())
            return watch

        watch = await opened(watches.resume if call.flag("rows") else watches.open, since)
        mark = watch.mark
        try:
            self._check_rights(exchange)
            await request.begin({**exchange.headers(), **_STREAM_HEADERS})
            try:
                if watch.needs_rows:
                    since = await self._read_out(request, watch, prefix, exchange.actor)
                    await self._close(watch)
                    watch = await opened(watches.open, since)
                    self._check_rights(exchange)
                await self._tell(exchange, watch, mark, came)
            except HeroctlError as error:
                await request.write(events.end(error), _READ_TIMEOUT_S)
                request.finish()
        except (ConnectionError, TimeoutError):  # it went away, or does not read
            request.connection.abort()
        finally:
            await self._close(watch)
        exchange.log()

    async def _close(self, watch: Watch) -> None:
        self._watches.discard(watch)
        await self._pool.finish(watch.close)

    def _check_rights(self, exchange: Exchange) -> None:
        """From now on the watch ends when rights change; before, nobody looked."""
        exchange.request.connection.check_open()  # or nobody can say who calls
        if self._callers.who(exchange.request) != exchange.actor:
            raise RightsChanged("policies or tokens were written at this moment")

    async def _tell(self, exchange: Exchange, watch: Watch, mark: str, came: asyncio.Event) -> None:
        """Sends what a watch has, until it ends. ConnectionError when the watcher has gone,
        TimeoutError when it does not read."""
        request, timer = exchange.request, _BookmarkTimer(came.set)
        request.connection.on_end = timer.cut_short

        def bookmark() -> bytes:
            is_behind = watch.wait(0)  # nobody can say by how much; the next one does, soon
            if not is_behind:
                timer.begin()
            return events.bookmark(watch.cursor, mark, None if is_behind else exchange.age_s)

        try:
            told = bookmark()
            while True:
                await request.write(told, _READ_TIMEOUT_S)
                changes = await _next_changes(watch, came, timer)
                told = self._events.of(changes, mark)
                if len(changes) == _EVENTS_AT_ONCE:  # more wait, and other requests too
                    async with self._behind:
                        await asyncio.sleep(0)
                if timer.is_over:
                    await request.connection.drain()  # raises when the watcher has gone
                    told += bookmark()
        finally:
            timer.end()


def _stopping() -> NodeFault:
    return NodeFault("this node is stopping", hint="watch another node")


class _BookmarkTimer:
    """Calls `is_due` when it is time for a bookmark. To set a timer of the loop anew for each one
    would cost more than to send it: this one is set again when it goes off too early."""

    def __init__(self, is_due: Callable[[], object]) -> None:
        self._loop = asyncio.get_running_loop()
        self._is_due = is_due
        self._until_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def begin(self) -> None:
        """It begins now."""
        self._until_s = self._loop.time() + _BOOKMARK_EVERY_S
        if self._timer is None:
            self._check()

    def cut_short(self) -> None:
        """It has been long enough: what is told next finds out that the watcher has gone."""
        self._until_s = 0.0
        self._is_due()

    def end(self) -> None:
        """Nobody waits any more."""
        if self._timer is not None:
            self._timer.cancel()

    @property
    def is_over(self) -> bool:
        """Whether it is time for a bookmark."""
        return self._loop.time() >= self._until_s

    def _check(self) -> None:
        if self.is_over:
            self._timer = None
            self._is_due()
        else:
            self._timer = self._loop.call_at(self._until_s, self._check)


async def _next_changes(watch: Watch, came: asyncio.Event, timer: _BookmarkTimer) -> list[Change]:
    """The next changes that the watcher may see; none when there are none for a while, or when the
    watcher has gone."""
    while True:
        came.clear()
        if changes := watch.take(_EVENTS_AT_ONCE, _EVENT_BYTES_AT_ONCE):
            return changes
        if timer.is_over:
            return []
        if not watch.wait(0):
            await came.wait()
