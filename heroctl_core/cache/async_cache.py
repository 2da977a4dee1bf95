"""The local cache for asyncio programs. Reads are synchronous, and waiting is awaited."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import partial
from typing import Self, TypeVar

from ..base.coroutines import refuse_coroutine
from .contents import OnChange
from .follower import CacheSource
from .mapping import CachedRows

T = TypeVar("T")


class AsyncLocalCopy(CachedRows[T]):
    """A LocalCopy for asyncio, whose `wait` is a coroutine.

    A background thread keeps it up to date, even while the event loop is busy, so a change can
    become visible between two reads of the same task.
    """

    async def wait(self, revision: int, timeout_s: float = 5.0) -> None:
        """Wait until the cache contains every change up to a revision.

        Args:
            revision: The revision to wait for, such as that of your own write.
            timeout_s: The longest time to wait.

        Raises:
            NotApplied: The cache did not reach the revision in time.
        """
        for seconds in self._follower.wait_for_revision(revision, timeout_s):
            await asyncio.sleep(seconds)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


def _call_on_change(on_change: OnChange[T], name: str, value: T | None) -> None:
    refuse_coroutine("on_change", on_change(name, value))


async def open_cache(
    noun: str,
    source: CacheSource[T],
    on_change: OnChange[T] | None,
    timeout_s: float = math.inf,
    prefix: str = "",
) -> AsyncLocalCopy[T]:
    """Create a cache and wait for its initial rows, or raise the error that prevented that."""
    if on_change is not None:
        schedule: Callable[..., object] = asyncio.get_running_loop().call_soon_threadsafe
        on_change = partial(schedule, _call_on_change, on_change)
    copy = AsyncLocalCopy(noun, source, on_change)
    copy._prefix = prefix
    copy._follower.resumes_unread = False  # The callback's event loop does not survive a fork.
    try:
        for seconds in copy._follower.load_initial_rows(timeout_s):
            await asyncio.sleep(seconds)
    except BaseException:
        copy.close()
        raise
    return copy
