"""How a local copy is read: a mapping of names to rows, whoever keeps it right."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import TypeVar

from ..errors import UsageError
from .follower import Follower, Source

T = TypeVar("T")


class CopiedRows(Mapping[str, T]):
    """Rows by name. `items()`, `values()` and a loop over the names show one moment each, whatever
    comes meanwhile; `dict(copy.items())` keeps it."""

    def __init__(self, noun: str, source: Source[T]) -> None:
        self._noun = noun
        self._follower = Follower(noun, source)
        self._now = self._follower.now

    def close(self) -> None:
        """Ends the copy; nothing can be read from it any more. Idempotent."""
        self._follower.end(UsageError(f"this copy of each {self._noun} is closed"))

    def __getitem__(self, name: str) -> T:
        return self._now().rows[name]

    def __contains__(self, name: object) -> bool:
        return name in self._now().rows

    def __len__(self) -> int:
        return len(self._now().rows)

    def __iter__(self) -> Iterator[str]:
        return iter(self._now().rows.copy())

    def keys(self) -> KeysView[str]:
        """The names of this moment."""
        return self._now().rows.copy().keys()

    def items(self) -> ItemsView[str, T]:
        """Names and rows of this moment."""
        return self._now().rows.copy().items()

    def values(self) -> ValuesView[T]:
        """The rows of this moment."""
        return self._now().rows.copy().values()

    @property
    def revision(self) -> int:
        """Every change of the state up to there is in the copy."""
        return self._now().revision

    @property
    def age_s(self) -> float:
        """What was written longer ago than so many seconds is in the copy. Some seconds while all
        is well; it grows while no node that has a quorum can be reached."""
        return self._now().age_s

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of each {self._noun}>"
