"""Move an event stream away from a node that is behind the cluster.

A node that is cut off keeps sending bookmarks, so only their age shows that changes are missing.
"""

from __future__ import annotations

from collections.abc import Iterable
from time import monotonic

from ...errors import Compacted, NotApplied, Unreachable
from ..dialing import NodeAddress
from ..wire import MAX_LAG_S, ClientRequest, ServerSentEvent
from .calls import ClientTransport
from .connection import EventStream


def _is_late(event: ServerSentEvent) -> bool:
    """Return whether this is a bookmark of a node that may be far behind the cluster."""
    age_s = event.body["age_s"] if event.name == "bookmark" else 0
    return age_s is None or age_s > MAX_LAG_S


class LagFailover:
    """Detects that the node of one reader's stream is behind, and replaces the stream."""

    def __init__(self, calls: ClientTransport, timeout_s: float) -> None:
        self._calls = calls
        self._timeout_s = timeout_s
        self._lagging_bookmarks = 0  # How many in a row have said that the node is behind.
        # Both are kept until a stream is current again.
        self._lagging_nodes: set[NodeAddress] = set()
        self._was_move_compacted = False

    @property
    def is_due(self) -> bool:
        """Whether the stream should be replaced."""
        return self._lagging_bookmarks > 1  # A stream starts with one, so wait for another.

    def record_events(self, events: Iterable[ServerSentEvent]) -> None:
        """Record what the stream has delivered."""
        for event in events:
            if _is_late(event):
                self._lagging_bookmarks += 1
            else:
                self._lagging_bookmarks = 0
                self._lagging_nodes.clear()
                self._was_move_compacted = False

    def reset(self) -> None:
        """Forget the bookmarks of the previous stream."""
        self._lagging_bookmarks = 0

    async def replace_stream(self, call: ClientRequest, lagging: EventStream) -> EventStream:
        """Return a new stream for `call`, or `lagging` if no node accepts it."""
        self.reset()
        self._calls.nodes.mark_failed(lagging.node, monotonic())
        self._lagging_nodes.add(lagging.node)
        try:
            stream = await self._calls.open_event_stream(call, self._timeout_s, self._lagging_nodes)
        except (NotApplied, Unreachable):
            return lagging
        except Compacted:
            # A node that has just restarted has little history, but may restore the quorum.
            if self._was_move_compacted:
                raise
            self._was_move_compacted = True
            return lagging
        lagging.close()
        return stream
