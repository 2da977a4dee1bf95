"""One watch: the changes of rows that somebody wants, waiting until they are taken.

A cursor is `EPOCH.REVISION`: everything up to that revision was seen. Who keeps a copy of the rows
has one with a third part, see Watches.mark. Who fills the queues is in registry.py; decoding is the
watcher's work.
"""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from ... import limits
from ...base.quoting import as_text
from ...errors import HeroctlError, WatchEnded
from ...state.events import Event
from ...values.rows import Change as Change
from ..access_control.authorization import Actor, token_expired
from ..values import invalid

if TYPE_CHECKING:
    from .registry import Watches


NOWHERE: Final = ("-", "")  # a place without rows


class Watch:
    """The changes that one watcher wants, in the order of the log. For one thread; an iterator, and
    a context manager."""

    def __init__(
        self, hub: Watches, place: tuple[str, str], actor: Actor, notify: Callable[[], None] | None
    ) -> None:
        self.place = place  # (table, prefix of its keys); ("", "") is everything
        self._hub = hub
        self.actor = actor
        self.notify = notify
        self.change_of = hub.collections.change  # what `take` makes of an event
        self.mark = ""  # the third part of the cursors of who keeps a copy, see Watches.mark
        self._queue: deque[tuple[Event, int]] = deque()  # with what is seen once it was taken
        self._most = limits.WATCH_QUEUE
        self._filled = threading.Event()
        self._error: HeroctlError | None = None
        self.is_closed = False
        self._epoch = 0
        self._after = 0  # events up to this revision are not for this watcher
        self._seen = 0

    # -- the watcher's side

    @property
    def cursor(self) -> str:
        """Where to go on later: everything up to there was taken, or did not concern this watch."""
        position = self._hub.position  # first: what is up to there was pushed before it was set
        behind = bool(self._queue) or self._error is not None
        return f"{self._epoch}.{self._seen if behind else max(position, self._seen)}"

    @property
    def needs_rows(self) -> bool:
        """Whether no changes come, because all rows have to be read first."""
        return self.place is NOWHERE

    def take(self, most: int | None = None, most_bytes: int | None = None) -> list[Change]:
        """The next changes that came and were not taken yet, without waiting: at most so many, and
        about so many bytes of rows. When there is nothing any more because the watch has ended, its
        reason: another WatchEnded or NodeFault. Once the actor's token has expired, this raises
        CommandRejected denied and delivers nothing more."""
        self._filled.clear()
        # Count first: a change that arrives after the check may have been written after the expiry.
        count = len(self._queue) if most is None else min(most, len(self._queue))
        self._check_expiry()
        changes: list[Change] = []
        size = 0
        while len(changes) < count and (most_bytes is None or size < most_bytes):
            event, self._seen = self._queue.popleft()
            size += len(event[3])
            changes.append(self.change_of(self._epoch, event, self._seen))
        if self._queue or self._error is not None:
            self._filled.set()
        if not changes and not self._queue and self._error is not None:
            raise self._error
        return changes

    def _check_expiry(self) -> None:
        expires_ms = self.actor.expires_ms
        if expires_ms is not None and self._hub.time_ms() >= expires_ms:
            error = token_expired(self.actor.name, expires_ms)
            self.end(error)
            self._hub.forget(self)
            raise error

    def wait(self, timeout_s: float | None = None) -> bool:
        """Whether there is something to take, or the watch has ended, within that time."""
        return self._filled.wait(timeout_s)

    def __iter__(self) -> Iterator[Change]:
        """Each change as it comes. The loop ends with the watch or the node that is closed, and
        raises what ended it otherwise: see `take`."""
        while not self.is_closed:
            self.wait()
            try:
                yield from self.take()
            except HeroctlError as error:
                if not self.is_closed and error is not self._hub.closed:
                    raise
                return

    def close(self) -> None:
        """Ends the watch; an iteration that waits ends too. Idempotent, from any thread."""
        self.is_closed = True
        self.end(WatchEnded("this watch is closed"))  # first: `cursor` must not go on without it
        self._hub.forget(self)

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- the hub's side, under its lock; `begin` and `go_on` before anybody else has the watch

    def begin(self, after: int, missed: Iterable[Event]) -> None:
        """The watcher has seen everything up to `after`; `missed` came since."""
        self._epoch = self._hub.epoch
        self._after = self._seen = after
        self.go_on(missed)

    def go_on(self, missed: Iterable[Event]) -> None:
        """More that came before anybody else knew of this watch."""
        before = len(self._queue)
        wanted = (event for event in missed if self.wants(event))
        for _, events in groupby(wanted, itemgetter(0)):
            self.push(list(events))
        self._most += len(self._queue) - before

    def wants(self, event: Event) -> bool:
        """Whether an event is under the watch's prefix, and the watcher may see it."""
        table, prefix = self.place
        under = table in ("", event[1]) and event[2].startswith(prefix)
        return under and (self.is_operators or self._hub.collections.may_see(event, self.actor))

    def push(self, events: list[Event]) -> None:
        """All that the watch wants of one revision. Only with the last of them it is seen: whoever
        stops in between and goes on later gets the others again, and misses none."""
        revision = events[-1][0]
        if revision <= self._after:
            return
        self._queue.extend((event, revision - 1) for event in events[:-1])
        self._queue.append((events[-1], revision))
        self._wake()

    @property
    def is_operators(self) -> bool:
        """Whether no rule decides what comes."""
        return self.actor.operator

    def has_room(self, count: int) -> bool:
        """Whether so many changes more may wait."""
        return len(self._queue) + count <= self._most

    def end(self, error: HeroctlError) -> None:
        """Nothing more comes, for this reason."""
        self._error = self._error or error
        self._wake()

    def _wake(self) -> None:
        if not self._filled.is_set():
            self._filled.set()
            if self.notify is not None:
                self._hub.tell(self)


def parse_cursor(text: str) -> tuple[int, int]:
    """(epoch, revision) of a cursor; CommandRejected invalid for any other text."""
    parts = text.split(".") if isinstance(text, str) else []
    if len(parts) != 2 or not all(p.isascii() and p.isdigit() and len(p) < 19 for p in parts):
        raise invalid(f"cursor {as_text(text)[:40]!r} is not EPOCH.REVISION")
    return int(parts[0]), int(parts[1])


def parse_marked(text: str) -> tuple[str, str]:
    """The cursor without its third part, and that, or "" when it has none."""
    start, _, mark = text.rpartition(".")
    if not re.fullmatch("[0-9a-f]{16}", mark) or "." not in start:
        start, mark = text, ""
    parse_cursor(start)
    return start, mark
