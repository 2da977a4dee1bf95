"""Keep the keys of a table in order, so that a list costs only as much as the rows it returns.

A table spreads its rows over many dicts by hash. Sorting is left to readers, because most tables
are never listed. The writer only notes which keys came or went, and the next reader brings the
newest order up to date with those notes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, chain, groupby
from operator import itemgetter
from typing import Final
from weakref import WeakMethod

_BLOCK_KEYS: Final = 512  # A change copies one block. A block is split at twice this size.
_UPDATE_KEYS: Final = 8192  # Sorting this many changed keys takes a few milliseconds.
_FIRST: Final = itemgetter(0)

_Block = tuple[str, ...]
_GetRow = Callable[[str], bytes | None]


class KeyOrder:
    """The immutable, sorted keys of a table.

    Attributes:
        change_count: The number of keys that the table had gained or lost at that time.
    """

    __slots__ = ("_blocks", "_offsets", "change_count")

    def __init__(self, blocks: Iterable[Sequence[str]], change_count: int) -> None:
        self._blocks: list[_Block] = []
        for block in filter(None, blocks):
            if len(block) < 2 * _BLOCK_KEYS:
                self._blocks.append(tuple(block))
            else:
                starts = range(0, len(block), _BLOCK_KEYS)
                self._blocks += (tuple(block[start : start + _BLOCK_KEYS]) for start in starts)
        self._offsets = [0, *accumulate(map(len, self._blocks))]
        self.change_count = change_count

    @staticmethod
    def sort(parts: Sequence[dict[str, bytes]], change_count: int) -> KeyOrder:
        """Sort all keys in small steps, because one large sort would block every thread."""
        bounds = sorted(max(parts, key=len, default=()))  # Each dict is a random sample.
        buckets: list[list[str]] = [[] for _ in range(len(bounds) + 1)]
        for key in chain.from_iterable(parts):
            buckets[bisect_right(bounds, key)].append(key)
        return KeyOrder(map(sorted, buckets), change_count)

    def update(self, keys: Sequence[str], get_row: _GetRow, change_count: int) -> KeyOrder:
        """Return the order of an earlier or later table, which differs at most in `keys`."""
        blocks: list[Sequence[str]] = [*self._blocks] or [()]
        for number, changed_keys in groupby(sorted(keys), self._find_block):
            block = blocks[number] = list(blocks[number])
            for key in changed_keys:
                position = bisect_left(block, key)
                is_listed = position < len(block) and block[position] == key
                block[position : position + is_listed] = [] if get_row(key) is None else [key]
        return KeyOrder(blocks, change_count)

    def __len__(self) -> int:
        return self._offsets[-1]

    def find_range(self, prefix: str, after: str | None = None, before: str | None = None) -> range:
        """Return the positions of the keys with `prefix` that lie between the other two keys."""
        start = self._count_before(prefix if after is None else max(prefix, after + "\0"))
        stem = prefix.rstrip("\U0010ffff")
        stop = self._count_before(stem[:-1] + chr(ord(stem[-1]) + 1)) if stem else len(self)
        return range(start, stop if before is None else min(stop, self._count_before(before)))

    def iter_slices(self, span: range, *, is_descending: bool = False) -> Iterator[_Block]:
        """Yield the keys at the positions `span`, a block at a time."""
        offsets = self._offsets
        numbers = range(bisect_right(offsets, span.start) - 1, bisect_left(offsets, span.stop))
        step = -1 if is_descending else 1
        for number in numbers[::step] if span else ():
            offset = offsets[number]
            yield self._blocks[number][max(0, span.start - offset) : span.stop - offset][::step]

    def _find_block(self, key: str) -> int:
        return max(0, bisect_right(self._blocks, key, key=_FIRST) - 1)

    def _count_before(self, key: str) -> int:
        number = self._find_block(key)
        return self._offsets[number] + bisect_left(self._blocks[number], key) if self._blocks else 0


class KeyJournal:
    """The keys that a table has recently gained or lost, and the newest order that a reader made.

    Only the table's writer changes the notes. Any thread may call `derive_order` and `keep`.

    Attributes:
        notes: The number of forgotten changes, and the key of each later change.
        newest: The newest order, or None.
    """

    __slots__ = ("_origin", "newest", "notes")

    def __init__(self, load_origin: Callable[[], KeyOrder] | None = None) -> None:
        """For a copy of a table, `load_origin` is the method that returns its first order."""
        self.notes: tuple[int, list[str]] = (0, [])
        self.newest: KeyOrder | None = None
        self._origin = None if load_origin is None else WeakMethod(load_origin)

    def forget(self, count: int) -> None:
        """Forget the oldest `count` changes. A larger number stands for changes without notes."""
        forgotten, keys = self.notes
        self.notes = (forgotten + count, keys[count:])
        self._origin = None
        if (newest := self.newest) is not None and newest.change_count < forgotten + count:
            self.newest = None

    def derive_order(
        self, change_count: int, get_row: _GetRow, max_changes: float
    ) -> KeyOrder | None:
        """Return the order after `change_count` changes, or None if the notes do not lead there."""
        known = self.newest
        if known is None and (origin := self._origin) and (load_origin := origin()):
            known = load_origin().update((), get_row, 0)
        if known is None or known.change_count == change_count:
            return known
        forgotten, keys = self.notes
        start, stop = sorted((known.change_count - forgotten, change_count - forgotten))
        if start < 0 or stop - start > max_changes:
            return None
        for first in range(start, stop, _UPDATE_KEYS):
            step = keys[first : min(first + _UPDATE_KEYS, stop)]
            known = known.update(step, get_row, change_count)
        return known

    def keep(self, order: KeyOrder) -> None:
        """Offer an order to later readers. If two threads race, either order will do."""
        if (newest := self.newest) is None or newest.change_count < order.change_count:
            self.newest = order
