"""A local copy for programs with asyncio: read like any other, awaited where it may take time."""

from __future__ import annotations

import asyncio
from typing import Self, TypeVar

from .follower import Source
from .mapping import CopiedRows

T = TypeVar("T")


class AsyncLocalCopy(CopiedRows[T]):
    """A LocalCopy whose `wait` is awaited. A thread of its own keeps it right, also while the loop
    is busy; a change that comes while a task reads is there at once."""

    async def wait(self, revision: int, timeout_s: float = 5.0) -> None:
        """Returns when the copy has every change up to `revision`, such as that of a write of
        yours. NotApplied when it has not come so far in time."""
        for seconds in self._follower.reach(revision, timeout_s):
            await asyncio.sleep(seconds)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


async def begin(noun: str, source: Source[T]) -> AsyncLocalCopy[T]:
    """A copy with its first rows, or the reason why there are none."""
    copy = AsyncLocalCopy(noun, source)
    try:
        for seconds in copy._follower.begin():
            await asyncio.sleep(seconds)
    except BaseException:
        copy.close()
        raise
    return copy
