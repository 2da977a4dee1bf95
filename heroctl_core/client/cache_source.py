"""Feed a client's local caches over HTTP, from any available node.

The asyncio client also uses a thread for this. A busy event loop therefore does not delay a cache,
and loading 100,000 rows does not block the loop.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Any, Final, Generic, TypeVar

from ..base.portable import seconds_since_boot
from ..cache.contents import CacheContents
from ..errors import NodeFault, NotApplied, Unreachable
from .blocking.calls import ClientTransport
from .blocking.connection import EventStream
from .documents import Document
from .retry import REQUEST_TIMEOUT_S, RetryState
from .wire import MAX_LAG_S, ResponseLost, ServerSentEvent, build_call

T = TypeVar("T")

_CLOCK_RATIO_MAX: Final = 1.001  # The client's clock may run this much faster than the node's.


class StreamDelay:
    """Measures how long the bookmarks of one stream have waited in buffers."""

    def __init__(self, started_s: float) -> None:
        self._started_s = started_s

    def measure_s(self, elapsed_s: float, now_s: float) -> float:
        """Return the delay of a bookmark that was sent `elapsed_s` after the stream began."""
        # A bookmark cannot arrive before it was sent.
        latest_start_s = now_s - _CLOCK_RATIO_MAX * elapsed_s
        self._started_s = min(self._started_s, latest_start_s)
        return latest_start_s - self._started_s


class HttpCacheSource(Generic[T]):
    """The `CacheSource` that reads one collection from the watch endpoint."""

    def __init__(
        self, calls: ClientTransport, prefix: str, parse: Callable[[Document], T], timeout_s: float
    ) -> None:
        self._timeout_s = timeout_s  # Of the first load.
        self._calls = calls
        self._prefix = prefix
        self._parse = parse
        self._active_stream: EventStream | None = None
        self._opening_tries: RetryState | None = None
        self._has_new_changes = True
        self._is_closed = False

    def stream_into(self, contents: CacheContents[T], updated: threading.Event) -> None:
        """Stream changes into `contents`. The node decides whether to resume or send all rows."""
        if contents.cursor is None:
            self._calls.prefer_current_node(self._timeout_s)
        stream = self._open_watch_stream(contents.cursor)
        delay = StreamDelay(seconds_since_boot())
        self._active_stream = stream
        self._has_new_changes = True
        try:
            while not self._is_closed:
                for event in stream.read_events():
                    self._apply_watch_event(contents, event, delay)
                updated.set()
        except (ResponseLost, NodeFault) as error:
            self._calls.nodes.mark_failed(stream.node, monotonic())
            raise Unreachable(f"{stream.node.text}: {error}", hint=error.hint) from error
        finally:
            self._active_stream = None
            stream.close()

    def _open_watch_stream(self, cursor: str | None) -> EventStream:
        query = {"prefix": self._prefix, "rows": 1, "since": cursor}
        call = build_call("GET", "/v1/watch", query=query)
        self._opening_tries = self._calls.create_retry_state(call, REQUEST_TIMEOUT_S)
        stream = self._calls.retry_event_stream(call, self._opening_tries)
        self._opening_tries = None
        return stream

    @contextmanager
    def explain_timeout(self) -> Iterator[None]:
        """Replace a timeout of the first load with the reason why the nodes refuse the stream.

        The caller's time can end while the stream's thread is still retrying.
        """
        try:
            yield
        except NotApplied:
            tries = self._opening_tries
            if tries is not None and isinstance(rejection := tries.last_rejection, NotApplied):
                raise rejection from None
            raise

    def wake(self) -> None:
        """Do nothing, because the node pushes changes to the cache without being polled."""

    def close(self) -> None:
        """Stop streaming, and abort the connection if this process owns it."""
        self._is_closed = True
        if (stream := self._active_stream) is not None:
            stream.abort()

    def _apply_watch_event(
        self, contents: CacheContents[T], event: ServerSentEvent, delay: StreamDelay
    ) -> None:
        body: Any = event.body
        if event.name == "rows":
            contents.begin_reload()
        elif event.name == "bookmark":
            age_s = math.inf if body["age_s"] is None else body["age_s"]
            now_s = seconds_since_boot()
            sent_s = now_s - delay.measure_s(body["elapsed_s"], now_s)
            contents.advance_to(event.cursor, sent_s - age_s)
            if age_s > MAX_LAG_S and not self._has_new_changes:
                raise ResponseLost("the node is behind the cluster")
            self._has_new_changes = False
        elif event.name in ("put", "delete"):
            value = None if event.name == "delete" else self._parse(body["value"])
            contents.apply_change(event.cursor, body["revision"], body["name"], value)
            self._has_new_changes = True
