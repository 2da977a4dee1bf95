"""A single watch, which queues the changes of rows until its consumer reads them.

A cursor has the form `EPOCH.REVISION` and means that everything up to that revision has been seen.
The epoch increases with each restore. A client cache's cursor has a third part, the mark: a hash
that identifies the cluster and the rows that the client may see.
"""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import Final, Protocol

from ... import limits
from ...base.quoting import as_text
from ...errors import HeroctlError, WatchEnded
from ...state.events import Event
from ...values.rows import Change as Change
from ..access_control.authorization import Actor, build_token_expired_error
from ..values import invalid_input
from .subjects import WatchableCollections

EMPTY_RANGE: Final = ("-", "")  # A key range that contains no rows.
# If another thread takes a signal, its handler runs only when the main thread wakes up.
_SIGNAL_POLL_S: Final = 1.0


class WatchRegistry(Protocol):
    """The interface through which a watch calls the registry of all watches."""

    collections: WatchableCollections
    time_ms: Callable[[], int]
    epoch: int
    position: int
    closed: HeroctlError

    def forget(self, watch: Watch) -> None: ...
    def schedule_notification(self, watch: Watch) -> None: ...


class Watch:
    """A stream of changes in log order, usable as an iterator and as a context manager.

    Only one thread may read from it.
    """

    def __init__(
        self,
        hub: WatchRegistry,
        place: tuple[str, str],
        actor: Actor,
        notify: Callable[[], object] | None,
    ) -> None:
        self.place = place  # A table and a key prefix; ("", "") covers everything.
        self._registry = hub
        self.actor = actor
        self.notify = notify
        self.change_of = hub.collections.change  # `take` converts each event with this.
        self.mark = ""  # The third part of a cache's cursors; see `Watches.mark`.
        # It gets the key and the encoded row, on the engine thread too, so it must never block.
        self._row_filter: Callable[[str, bytes], bool] | None = None
        # Each event with the revision that counts as seen once it has been read.
        self._queue: deque[tuple[Event, int]] = deque()
        self._capacity = limits.WATCH_QUEUE
        self._burst_capacity = 0  # This is added to the capacity until the queue is empty again.
        self._is_ready = False
        self._ready: threading.Event | None = None  # Only a consumer that blocks pays for it.
        self._error: HeroctlError | None = None
        self.is_closed = False
        self._epoch = 0
        self._after = 0  # Events up to this revision are skipped.
        self._seen = 0

    # Methods for the consumer.

    @property
    def cursor(self) -> str:
        """The position to resume from. Every matching change up to it has been read."""
        # Read the position first: it is set only after its events have been queued.
        position = self._registry.position
        behind = bool(self._queue) or self._error is not None
        return f"{self._epoch}.{self._seen if behind else max(position, self._seen)}"

    @property
    def needs_rows(self) -> bool:
        """Whether the consumer must reload all rows, in which case no changes are delivered."""
        return self.place is EMPTY_RANGE

    def take(self, most: int | None = None, most_bytes: int | None = None) -> list[Change]:
        """Return the changes that are waiting, without blocking.

        Args:
            most: The maximum number of changes.
            most_bytes: The approximate maximum size of their rows.

        Raises:
            WatchEnded: The watch has ended and no changes are left.
            NodeFault: The node has stopped and no changes are left.
            Denied: The actor's token has expired. Nothing more is delivered.
        """
        self._is_ready = False
        # Count first: a change that arrives after the check may have been written after the expiry.
        count = len(self._queue) if most is None else min(most, len(self._queue))
        self._end_if_token_expired()
        changes: list[Change] = []
        size = 0
        while len(changes) < count and (most_bytes is None or size < most_bytes):
            event, self._seen = self._queue.popleft()
            size += len(event[3])
            changes.append(self.change_of(self._epoch, event, self._seen))
        if self._queue or self._error is not None:
            self._is_ready = True
        if not changes and not self._queue and self._error is not None:
            raise self._error
        return changes

    def _end_if_token_expired(self) -> None:
        expires_ms = self.actor.expires_ms
        if expires_ms is not None and self._registry.time_ms() >= expires_ms:
            error = build_token_expired_error(self.actor.name, expires_ms)
            self.end(error)
            self._registry.forget(self)
            raise error

    def wait(self, timeout_s: float | None = None) -> bool:
        """Block until changes are waiting or the watch has ended.

        Args:
            timeout_s: The longest time to wait, or None for no limit.

        Returns:
            False if the timeout passed first.
        """
        if timeout_s is None:
            while not self.wait(_SIGNAL_POLL_S):
                pass
            return True
        if self._is_ready or timeout_s == 0:
            return self._is_ready
        ready = self._ready = self._ready or threading.Event()
        ready.clear()
        return self._is_ready or ready.wait(timeout_s)  # A change may have preceded `clear`.

    def __iter__(self) -> Iterator[Change]:
        """Yield each change as it arrives, until the watch or the node is closed.

        If the watch ends for another reason, this raises the same errors as `take`.
        """
        while not self.is_closed:
            self.wait()
            try:
                yield from self.take()
            except HeroctlError as error:
                if not self.is_closed and error is not self._registry.closed:
                    raise
                return

    def close(self) -> None:
        """End the watch, and any iteration that is waiting on it. Idempotent and thread-safe."""
        self.is_closed = True
        # End the watch first, so that `cursor` does not advance past changes that it no longer
        # receives.
        self.end(WatchEnded("this watch is closed"))
        self._registry.forget(self)

    def __repr__(self) -> str:
        return f"<Watch at {self.cursor}{', closed' * self.is_closed}>"

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # Methods for the registry. They run under its lock, except `begin` and `add_missed`, which run
    # before the watch is shared.

    def begin(self, after: int, missed: Iterable[Event]) -> None:
        """Start the watch after the revision `after`, and queue the `missed` events since then."""
        self._epoch = self._registry.epoch
        self._after = self._seen = after
        self.add_missed(missed)

    def add_missed(self, missed: Iterable[Event]) -> None:
        """Queue the `missed` events that were applied before the watch was registered."""
        before = len(self._queue)
        matching = (event for event in missed if self.wants(event))
        for _, events in groupby(matching, itemgetter(0)):
            self.push(list(events))
        self._capacity += len(self._queue) - before

    def wants(self, event: Event) -> bool:
        """Return whether `event` is under the watch's prefix and visible to its actor."""
        table, prefix = self.place
        is_in_range = table in ("", event[1]) and event[2].startswith(prefix)
        return is_in_range and (
            self.is_unfiltered or self._registry.collections.may_see(event, self.actor)
        )

    def push(self, events: list[Event]) -> None:
        """Queue the `events` of one revision that match this watch.

        The cursor advances to that revision only when its last event is read. A consumer that stops
        partway and resumes therefore gets the revision's events again, and misses none.
        """
        revision = events[-1][0]
        if revision <= self._after:
            return
        for event in events[:-1]:
            self._queue.append((event, revision - 1))
        self._queue.append((events[-1], revision))
        self._wake_consumer()

    @property
    def is_unfiltered(self) -> bool:
        """Whether the watch belongs to the operator, so that no permission filter applies."""
        return self.actor.operator

    def _make_room(self, count: int) -> bool:
        """Return whether the queue can take the `count` changes of one revision.

        A deletion by prefix would fill the queue of even the fastest consumer, so it gets more.
        """
        if not self._queue:
            self._burst_capacity = 0
        if count > limits.TRANSACTION_OPERATIONS:
            self._burst_capacity = min(self._burst_capacity + count, limits.WATCH_BURST)
        return len(self._queue) + count <= self._capacity + self._burst_capacity

    def end(self, error: HeroctlError) -> None:
        """End the watch with `error`, which the consumer receives after the queued changes."""
        self._error = self._error or error
        self._wake_consumer()

    def _wake_consumer(self) -> None:
        if not self._is_ready:
            self._is_ready = True
            if self._ready is not None:
                self._ready.set()
            if self.notify is not None:
                self._registry.schedule_notification(self)


def parse_cursor(text: str) -> tuple[int, int]:
    """Parse a cursor into its epoch and revision, or raise CommandRejected."""
    parts = text.split(".") if isinstance(text, str) else []
    if len(parts) != 2 or not all(p.isascii() and p.isdigit() and len(p) < 19 for p in parts):
        raise invalid_input(f"cursor {as_text(text)[:40]!r} is not EPOCH.REVISION")
    return int(parts[0]), int(parts[1])


def parse_marked_cursor(text: str) -> tuple[str, str]:
    """Split a client cache's cursor into `EPOCH.REVISION` and its mark, or "" if absent.

    The mark is a hash that identifies the cluster and the rows that the client may see.
    """
    start, _, mark = text.rpartition(".")
    if not re.fullmatch("[0-9a-f]{16}", mark) or "." not in start:
        start = text
        mark = ""
    parse_cursor(start)
    return start, mark
