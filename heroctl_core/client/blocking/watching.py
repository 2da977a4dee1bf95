# Made by scripts/generate from aio/watching.py
"""The client's watch, which streams changes and fails over between nodes.

A silent stream stays open until its replacement works. If a node no longer has the changes, the
other nodes are tried before Compacted is raised. An embedded watch has no such fallback when its
node loads a Raft snapshot.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Final, Self

from ...errors import Compacted, NodeFault, RightsChanged, SlowConsumer
from ...values.rows import Change
from ..documents import parse_change
from ..retry import ResponseOverdue
from ..wire import ClientRequest, ResponseLost, ServerSentEvent, build_call
from .backend import sleep
from .calls import ClientTransport
from .connection import EventStream
from .lag import LagFailover

# The maximum jitter before reconnecting, because all watchers of a failed node move together.
_RECONNECT_JITTER_S: Final = 0.1


class Watch:
    """A stream of changes in log order: an iterator for one thread, and a context manager.

    If its node fails or is cut off, the watch resumes on another node. It neither misses nor
    repeats a change.

    Attributes:
        cursor: The position to resume from. Every change up to it has been read.
        is_closed: Whether `close` has been called.
    """

    def __init__(
        self, calls: ClientTransport, prefix: str, since: str | None, timeout_s: float
    ) -> None:
        self._calls = calls
        self._timeout_s = timeout_s
        self._prefix = prefix
        self._stream: EventStream | None = None
        self._events: deque[ServerSentEvent] = deque()
        # The changes that have been delivered of a revision whose last change has not arrived.
        self._partial_revision: set[tuple[int, str, str, str]] = set()
        self._lag = LagFailover(calls, timeout_s)
        self._on_connect: Callable[[], None] = lambda: None
        self.cursor = since
        self.is_closed = False

    def begin(self) -> Self:
        """Open the stream, so that every later change is delivered.

        Returns:
            This watch.

        Raises:
            Compacted: No reachable node has the changes after the cursor.
            Denied: The caller may see nothing under the prefix.
            Invalid: The prefix or the cursor is not valid.
            Unreachable: No node responded.
        """
        if self.cursor is None:
            self._calls.prefer_current_node(self._timeout_s)
        self._fill_buffer()
        self.cursor = self._events.popleft().cursor  # The first event is a bookmark.
        return self

    def __iter__(self) -> Iterator[Change]:
        """Yield each change as it arrives, until the watch is closed.

        Raises:
            WatchEnded: The watch cannot resume, for example because its cursor was compacted.
            Unreachable: No node responded within the client's timeout.
        """
        while not self.is_closed:
            if not self._events:
                self._fill_buffer()
                continue
            event = self._events.popleft()
            self.cursor = event.cursor
            if event.name == "bookmark":
                continue
            change = parse_change(event.body)
            if self._record_change(change):
                yield change

    def _record_change(self, change: Change) -> bool:
        """Record that a change has arrived, and return whether it is new.

        A cursor cannot point into a transaction, so a stream that resumes there repeats its start.
        """
        identity = (change.revision, change.action, change.kind, change.name)
        is_new = identity not in self._partial_revision
        if change.cursor.endswith(f".{change.revision}"):
            self._partial_revision.clear()
        else:
            self._partial_revision.add(identity)
        return is_new

    def close(self) -> None:
        """End the watch, and any iteration that is waiting on it. Idempotent and thread-safe."""
        self.is_closed = True
        if (stream := self._stream) is not None:
            stream.abort()

    def _fill_buffer(self) -> None:
        """Wait until events are buffered or the watch is closed, reconnecting as needed."""
        while not self.is_closed and not self._events:
            try:
                if self._stream is None:
                    self._stream = self._open_stream()
                elif self._lag.is_due:
                    self._stream = self._replace_stream(self._stream)
                self._events.extend(self._read_events(self._stream))
                self._lag.record_events(self._events)
            except (ResponseLost, NodeFault, RightsChanged) as error:
                stream = self._stream
                self._stream = None
                if stream is not None:
                    stream.close()
                    if not isinstance(error, RightsChanged):
                        self._calls.nodes.mark_failed(stream.node, monotonic())
                sleep(random.uniform(0, _RECONNECT_JITTER_S))

    def _read_events(self, stream: EventStream) -> list[ServerSentEvent]:
        """Return the next events, or none if the stream has ended or may have been replaced."""
        try:
            return stream.read_events()
        except (Compacted, SlowConsumer):  # A node's history may still have the changes.
            self._stream = None
            stream.close()
            return []
        except ResponseOverdue as silence:
            self._stream = self._calls.replace_silent_stream(self._build_call(), stream, silence)
        if self.is_closed:
            self._stream.close()
        elif self._stream is not stream:
            self._lag.reset()
            self._on_connect()
        return []

    def _replace_stream(self, lagging: EventStream) -> EventStream:
        """Return a new stream, or `lagging` if no node accepts the watch."""
        stream = self._lag.replace_stream(self._build_call(), lagging)
        if stream is not lagging:
            self._on_connect()
        return stream

    def _build_call(self) -> ClientRequest:
        query = {"prefix": self._prefix or None, "since": self.cursor}
        return build_call("GET", "/v1/watch", query=query)

    def _open_stream(self) -> EventStream:
        self._lag.reset()
        stream = self._calls.open_event_stream(self._build_call(), self._timeout_s)
        self._on_connect()
        return stream

    def __repr__(self) -> str:
        return f"<Watch {self._prefix!r} at {self.cursor}{', closed' * self.is_closed}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
