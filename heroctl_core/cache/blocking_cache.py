"""The local cache for threaded programs."""

from __future__ import annotations

import math
from types import TracebackType
from typing import Self, TypeVar

from .contents import OnChange
from .follower import CacheSource
from .mapping import CachedRows

T = TypeVar("T")


class LocalCopy(CachedRows[T]):
    """An in-process cache of all rows of one type by name, kept in sync with the cluster.

    A read takes less than a microsecond and keeps working when nodes fail; `age_s` then says how
    stale the rows may be. If the caller loses permission to see the rows, reads raise
    Denied until it is restored.

    The values are read-only. The cache is thread-safe, and one that a Client created resumes
    automatically after a fork. End it with `close()` or a `with` block.
    """

    def wait(self, revision: int, timeout_s: float = 5.0) -> None:
        """Block until the cache contains every change up to a revision.

        Args:
            revision: The revision to wait for, such as that of your own write.
            timeout_s: The longest time to wait.

        Raises:
            NotApplied: The cache did not reach the revision in time.
        """
        for seconds in self._follower.wait_for_revision(revision, timeout_s):
            self._follower.pause(seconds)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


def open_cache(
    noun: str,
    source: CacheSource[T],
    on_change: OnChange[T] | None,
    timeout_s: float = math.inf,
    prefix: str = "",
) -> LocalCopy[T]:
    """Create a cache and wait for its initial rows, or raise the error that prevented that."""
    copy = LocalCopy(noun, source, on_change)
    copy._prefix = prefix
    try:
        for seconds in copy._follower.load_initial_rows(timeout_s):
            copy._follower.pause(seconds)
    except BaseException:
        copy.close()
        raise
    return copy
