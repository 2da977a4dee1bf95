"""Feed local caches inside a node: load the rows at one revision, then watch for changes."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from typing import Any, Final, Generic, Protocol, TypeVar

from ...base.portable import seconds_since_boot
from ...base.threads.deadlines import limit_wait
from ...cache.blocking_cache import LocalCopy, open_cache
from ...cache.contents import CacheContents, OnChange
from ...cache.mapping import check_follow_arguments
from ...errors import NodeFault, UsageError
from ...raft.interface import Replicator
from .cursor_age import CursorAge
from .registry import Watches
from .subjects import WatchableResource

T = TypeVar("T")

_REFRESH_INTERVAL_S: Final = 1.0  # How often the age of an idle cache is refreshed.


class CacheableResource(WatchableResource, Protocol):
    """A resource type that supports local caches."""

    _followers: LocalCacheFactory


class LocalCacheFactory:
    """The factory for the local caches of one node. Thread-safe."""

    def __init__(self, replicator: Replicator, watches: Watches) -> None:
        self.replicator = replicator
        self.watches = watches

    def follow(
        self,
        kind: WatchableResource,
        shown: Callable[[Any], T],
        prefix: str = "",
        on_change: OnChange[T] | None = None,
    ) -> LocalCopy[T]:
        """Return a cache of the rows of `kind` under `prefix`, with `shown` applied to each."""
        check_follow_arguments(prefix, on_change)
        source = _LocalSource(self, f"{kind._collection}/{prefix}", shown)
        return open_cache(kind._noun, source, on_change, limit_wait(math.inf), prefix)


class _LocalSource(Generic[T]):
    """The `CacheSource` that reads one resource type from the local node."""

    def __init__(self, node: LocalCacheFactory, prefix: str, convert: Callable[[Any], T]) -> None:
        self._node = node
        self._prefix = prefix
        self._convert = convert
        self._wakeup = threading.Event()
        self._is_closed = False

    def stream_into(self, contents: CacheContents[T], updated: threading.Event) -> None:
        """Load the rows into `contents`, then apply each change and set `updated`.

        If the node stops because of a fault, this returns normally: the cached rows stay readable
        but become increasingly stale.
        """
        watches = self._node.watches
        try:
            self._load_rows_and_apply_changes(contents, updated)
        except NodeFault as error:
            if watches.ended is watches.closed:
                raise UsageError("the control plane of this local copy is closed") from error
            if watches.ended is None or contents.cursor is None:
                raise

    def _load_rows_and_apply_changes(
        self, contents: CacheContents[T], updated: threading.Event
    ) -> None:
        """Load every row from the local state into the cache, then apply each change.

        This always reloads instead of resuming from a cursor. The errors that end this watch also
        invalidate its cursor, and reloading local rows is cheap.
        """
        prefix = self._prefix
        age = CursorAge(self._node.replicator.status)
        since, rows = self._node.watches.rows(prefix)
        contents.begin_reload()
        for row in rows:
            contents.apply_change(row.cursor, row.revision, row.name, self._convert(row.value))
        # Open the watch only now, because the node's history holds more changes than a watch's
        # queue.
        with self._node.watches.open(prefix, since=since, notify=self._wakeup.set) as watch:
            contents.advance_to(since, age.measure_as_of_s(since, seconds_since_boot()))
            while not self._is_closed:
                updated.set()
                self._wakeup.wait(_REFRESH_INTERVAL_S)
                self._wakeup.clear()
                for change in watch.take():
                    value = None if change.action == "delete" else self._convert(change.value)
                    contents.apply_change(change.cursor, change.revision, change.name, value)
                cursor = watch.cursor
                contents.advance_to(cursor, age.measure_as_of_s(cursor, seconds_since_boot()))

    def wake(self) -> None:
        """Make the streaming thread report its position now."""
        self._wakeup.set()

    def close(self) -> None:
        """Make the streaming thread stop."""
        self._is_closed = True
        self._wakeup.set()
