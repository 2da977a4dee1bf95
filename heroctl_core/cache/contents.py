"""What a local copy has, and how changes get into it.

Pure but for the clock of `age_s`: it knows no thread and no network. One thread or task tells it
what a stream says, in that order; any thread reads `rows`.
"""

from __future__ import annotations

import math
from typing import Generic, TypeVar

from ..base.clock import awake_s
from ..errors import HeroctlError

T = TypeVar("T")


class Contents(Generic[T]):
    """All rows of one kind by name, complete up to `cursor`.

    Readers see all changes of one revision or none: a single change is one step of a dict, and
    more than one are made in a copy, which then takes the place of the old rows.
    """

    def __init__(self) -> None:
        self.rows: dict[str, T] = {}  # take it once for what belongs together; never write to it
        self.cursor: str | None = None  # None: nothing is complete yet
        self.refused: HeroctlError | None = None  # why nobody may see the rows
        self.is_current = False  # the stream has told all that came before it
        self._as_of_s = -math.inf  # what was committed by then is there
        self._anew: dict[str, T] | None = None  # rows that come in place of all, not complete yet
        self._changed: list[tuple[str, T | None]] = []  # of a revision that is not complete yet
        self._changing = 0  # that revision

    @property
    def revision(self) -> int:
        """Every change up to there is in `rows`; 0 while nothing is complete."""
        return 0 if self.cursor is None else _revision(self.cursor)

    @property
    def coming(self) -> int:
        """How many of the rows have come that will take the place of all."""
        return len(self._anew or ())

    @property
    def age_s(self) -> float:
        """What was written longer ago than so many seconds is in `rows`."""
        return max(0.0, awake_s() - self._as_of_s)

    def refuse(self, error: HeroctlError) -> None:
        """Nobody may see the rows, until all of them are told again. They stay for who was let in a
        moment before: an empty copy would tell them that nothing is there."""
        self.refused, self.cursor, self._as_of_s = error, None, -math.inf

    def begin_stream(self) -> None:
        """Another stream goes on behind `cursor`: what the last one told half comes again."""
        self._anew = None
        self._changed.clear()
        self.is_current = False

    def begin_rows(self) -> None:
        """Every row of one revision follows, each as a change, and then `reach`: they take the
        place of all."""
        self._anew = {}

    def change(self, cursor: str, revision: int, name: str, value: T | None) -> None:
        """The row of that name is another one since `revision`, or gone when `value` is None. The
        last change of a revision is the one whose cursor has reached it."""
        if self._anew is not None:
            if value is not None:
                self._anew[name] = value
            return
        self._changed.append((name, value))
        self._changing = revision
        self._complete(cursor)

    def reach(self, cursor: str, age_s: float) -> None:
        """Everything up to there was told. With that the rows are at most `age_s` behind the
        cluster; infinite: nobody can say, as while more is on its way."""
        if self._anew is not None:
            self.rows, self._anew, self.refused = self._anew, None, None
        self._complete(cursor)
        self.is_current |= age_s < math.inf
        self._as_of_s = max(self._as_of_s, awake_s() - age_s)

    def _complete(self, cursor: str) -> None:
        if self._changed and _revision(cursor) >= self._changing:
            rows = self.rows if len(self._changed) == 1 else self.rows.copy()
            for name, value in self._changed:
                if value is None:
                    rows.pop(name, None)  # a stream that was broken off may tell a deletion again
                else:
                    rows[name] = value
            self.rows = rows
            self._changed.clear()
        self.cursor = cursor  # last: who is cut off before it, as by a fork, is told all again


def _revision(cursor: str) -> int:
    """EPOCH.REVISION, and more parts that only nodes read."""
    return int(cursor.split(".", 2)[1])
