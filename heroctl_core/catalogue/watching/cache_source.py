"""Local copies inside a node: its rows at one revision, and a watch from there."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final, Generic, Protocol, TypeVar

from ...cache.blocking_cache import LocalCopy, begin
from ...cache.contents import Contents
from ...errors import NodeFault, UsageError
from ...raft.interface import Replicator
from .registry import Watches
from .subjects import Watched

T = TypeVar("T")

_LOOK_S: Final = 1.0  # how often the age of a copy without changes is told


class Followed(Watched, Protocol):
    """A kind of rows that can be followed."""

    followers: Followers


class Followers:
    """Makes the local copies of one node. Any thread."""

    def __init__(self, replicator: Replicator, watches: Watches) -> None:
        self.replicator = replicator
        self.watches = watches

    def follow(self, kind: Watched, shown: Callable[[Any], T]) -> LocalCopy[T]:
        """A copy of all rows of a kind, each as `shown` makes it of what a watcher gets."""
        return begin(kind.noun, _Rows(self, kind, shown))


class _Rows(Generic[T]):
    """The rows of one kind for one copy; see copies.follower.Source."""

    def __init__(self, node: Followers, kind: Watched, shown: Callable[[Any], T]) -> None:
        self._node = node
        self._kind = kind
        self._shown = shown
        self._came = threading.Event()
        self._is_closed = False

    def tell(self, contents: Contents[T], told: threading.Event) -> None:
        """See Source. A node that stopped itself leaves the rows as they are; they grow older."""
        watches = self._node.watches
        try:
            self._tell(contents, told)
        except NodeFault as error:
            if watches.ended is watches.closed:
                raise UsageError("the control plane of this copy is closed") from error
            if watches.ended is None or contents.cursor is None:
                raise

    def _tell(self, contents: Contents[T], told: threading.Event) -> None:
        """Every row as it is here now, then each change. No cursor is gone on from: what ends a
        watch of the operator leaves nothing behind it, and the rows are at hand."""
        place = f"{self._kind.collection}/"
        since, rows = self._node.watches.rows(place)
        contents.begin_rows()
        for row in rows:
            contents.change(row.cursor, row.revision, row.name, self._shown(row.value))
        # Only now: more changes are known to the node than wait for a watcher who reads rows.
        with self._node.watches.open(place, since=since, notify=self._came.set) as watch:
            contents.reach(since, self._age_s())
            while not self._is_closed:
                told.set()
                self._came.wait(_LOOK_S)
                self._came.clear()
                age_s = self._age_s()  # first: what comes meanwhile is newer
                for change in watch.take():
                    value = None if change.action == "delete" else self._shown(change.value)
                    contents.change(change.cursor, change.revision, change.name, value)
                contents.reach(watch.cursor, age_s)

    def wake(self) -> None:
        """See Source."""
        self._came.set()

    def close(self) -> None:
        """See Source."""
        self._is_closed = True
        self._came.set()

    def _age_s(self) -> float:
        return self._node.replicator.status().last_contact_s
