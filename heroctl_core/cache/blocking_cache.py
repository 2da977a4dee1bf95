"""A local copy for programs with threads."""

from __future__ import annotations

from types import TracebackType
from typing import Self, TypeVar

from .follower import Source
from .mapping import CopiedRows

T = TypeVar("T")


class LocalCopy(CopiedRows[T]):
    """All rows of one kind by name, in this process, and kept as the cluster has them.

    A read takes less than a microsecond and does not fail when nodes do: `age_s` then says how old
    the rows may be. Only who loses the right to see them hears it at the next read, as
    CommandRejected denied, until it is back. Any thread; that of a Client goes on in a fork by
    itself. Ends with `close()` or its `with` block.
    """

    def wait(self, revision: int, timeout_s: float = 5.0) -> None:
        """Returns when the copy has every change up to `revision`, such as that of a write of
        yours. NotApplied when it has not come so far in time."""
        for seconds in self._follower.reach(revision, timeout_s):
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


def begin(noun: str, source: Source[T]) -> LocalCopy[T]:
    """A copy with its first rows, or the reason why there are none."""
    copy = LocalCopy(noun, source)
    try:
        for seconds in copy._follower.begin():
            copy._follower.pause(seconds)
    except BaseException:
        copy.close()
        raise
    return copy
