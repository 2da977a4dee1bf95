"""The rows of one table at one moment, for readers; see tables.py.

Not compiled: a table refers to its views weakly, which the classes of mypyc do not allow.
"""

from __future__ import annotations

import heapq
import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from .. import limits

_PARTS_PER_SHARD: Final = 8
DICTS: Final = limits.SHARDS * _PARTS_PER_SHARD
_STEP_KEYS: Final = 64  # of each part of a shard, between two that are sorted together

Part = dict[str, bytes]  # some rows of a shard


class Order:
    """The keys of a dict in order, once a reader has sorted them. Where a key comes or goes, the
    table begins a new one: a page of a list sorts only what has changed since the page before."""

    __slots__ = ("keys",)

    def __init__(self, keys: tuple[str, ...] | None = None) -> None:
        self.keys = keys

    def of(self, part: Part) -> tuple[str, ...]:
        """Those of this dict. Two threads that sort at once find the same."""
        if self.keys is None:
            self.keys = tuple(sorted(part))
        return self.keys


NO_KEYS: Final = Order(())  # of every dict that is empty


def unsorted() -> list[Order]:
    """For the dicts of a table that nobody has read in order."""
    return [Order() for _ in range(DICTS)]


def place_of(key: str) -> int:
    """Which dict has a key; those of the shard `n` are n, n + SHARDS, n + 2 SHARDS, ..."""
    return zlib.crc32(key.encode()) % DICTS


def _steps(keys: Sequence[str], span: range) -> Iterator[tuple[str | None, str | None]]:
    """Where to cut a shard, so that some hundred rows lie between two of these keys: to sort all of
    it at once keeps every thread waiting for 15 ms. None: no bound on that side."""
    cuts = [None, *keys[span.start + _STEP_KEYS : span.stop : _STEP_KEYS], None]
    return pairwise(cuts)


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False)
class TableView:
    """The rows of one table at one moment; immutable, for any thread."""

    kind: str
    parts: list[Part]
    count: int
    fingerprint: int
    version: int = 0  # see Table
    orders: list[Order] | None = None  # of the parts; None: each read sorts anew
    stands_still: bool = True  # else what is sorted may lack a row, and is for nobody else

    def get(self, key: str) -> bytes | None:
        """The row, or None."""
        return self.parts[place_of(key)].get(key)

    def items(self, prefix: str = "") -> Iterator[tuple[str, bytes]]:
        """Key and row, in the order of shard and key: the order of archives and dumps."""
        for number in range(min(limits.SHARDS, len(self.parts))):  # none once released
            places = range(number, len(self.parts), limits.SHARDS)
            if not any(map(self.parts.__getitem__, places)):
                continue
            spans = [(self.parts[place], *self._span(place, prefix)) for place in places]
            for begin, end in _steps(spans[0][1], spans[0][2]):
                rows: Part = {}
                for part, keys, span in spans:
                    start = span.start if begin is None else bisect_left(keys, begin)
                    stop = span.stop if end is None else bisect_left(keys, end)
                    some = keys[start:stop]
                    rows.update(zip(some, map(part.__getitem__, some), strict=True))
                for key in sorted(rows):
                    yield key, rows[key]

    def by_name(
        self, prefix: str = "", after: str | None = None, before: str | None = None
    ) -> Iterator[tuple[str, bytes]]:
        """Key and row in the order of the keys, behind the key `after`; or in front of the key
        `before`, the nearest first. The first ones come at once, however many follow."""
        parts = [self._keys(place, prefix, after, before) for place in range(len(self.parts))]
        for key in heapq.merge(*parts, reverse=before is not None):
            yield key, self.parts[place_of(key)][key]

    def number_of(self, prefix: str) -> int:
        """How many keys begin so; nothing is looked at for each."""
        if not prefix:
            return self.count
        return sum(len(self._span(place, prefix)[1]) for place in range(len(self.parts)))

    def _keys(
        self, place: int, prefix: str, after: str | None = None, before: str | None = None
    ) -> Iterator[str]:
        """Those of one part that begin so, in the order of `by_name`."""
        keys, span = self._span(place, prefix, after)
        if before is not None:
            span = range(span.start, bisect_left(keys, before, span.start, span.stop))[::-1]
        return map(keys.__getitem__, span)

    def _span(
        self, place: int, prefix: str, after: str | None = None
    ) -> tuple[Sequence[str], range]:
        """All keys of one part in order, and which of them are meant."""
        order = Order() if self.orders is None else self.orders[place]
        keys = (order if self.stands_still else Order(order.keys)).of(self.parts[place])
        begin = bisect_left(keys, prefix)
        if after is not None:
            begin = max(begin, bisect_right(keys, after))
        end = len(keys)
        if prefix:
            end = bisect_left(keys, True, begin, key=lambda key: not key.startswith(prefix))
        return keys, range(begin, end)

    def release(self, pause: Callable[[], None]) -> None:
        """Gives the rows back, some dicts at a time, with a `pause` between them: where writes have
        copied them since, a million at a time keep every thread waiting for 60 ms. The view is of
        no use after that."""
        while self.parts:
            del self.parts[-_PARTS_PER_SHARD:]
            if self.orders is not None:
                del self.orders[-_PARTS_PER_SHARD:]
            pause()
