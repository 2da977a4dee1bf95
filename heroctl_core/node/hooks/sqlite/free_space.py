"""Zero the free space of a SQLite database, where the text of deleted rows remains.

VACUUM would do that too, but it moves most pages, and so multiplies the chunks that a save uploads.
The format is described at https://www.sqlite.org/fileformat2.html.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

HEADER_BYTES: Final = 100
_INDEX_INTERIOR: Final = 2
_TABLE_INTERIOR: Final = 5
_INDEX_LEAF: Final = 10
_TABLE_LEAF: Final = 13


def erase_free_space(data: memoryview, root_pages: Iterable[int]) -> None:
    """Zero the free pages, and the unused parts of the others, without moving anything.

    Raises:
        ValueError: The structure of the pages is damaged.
    """
    try:
        _Pages(data).erase(root_pages)
    except (struct.error, IndexError):
        raise ValueError("a page refers to bytes outside the file") from None


class _Pages:
    """The pages of one database, each of which may be visited once."""

    def __init__(self, data: memoryview) -> None:
        self._data = data
        size, reserved = self._read("H2xB", 16)
        self._page_bytes = 65536 if size == 1 else size
        self._usable_bytes = self._page_bytes - reserved
        self._unvisited = set(range(1, len(data) // self._page_bytes + 1))

    def erase(self, root_pages: Iterable[int]) -> None:
        self._erase_free_pages()
        pending = [1, *root_pages]
        pages_with_rows = []
        while pending:
            start = self._visit(pending.pop())
            kind, cells, children = self._erase_tree_page(start)
            pending += children
            if kind != _TABLE_INTERIOR:
                pages_with_rows.append((kind, start, cells))
        # Only large rows use the remaining pages. Most databases have none, and skip the cells.
        for kind, start, cells in pages_with_rows:
            if self._unvisited:
                self._erase_overflow_tails(kind, start, cells)

    def _erase_free_pages(self) -> None:
        (trunk,) = self._read("I", 32)
        while trunk:
            start = self._visit(trunk)
            trunk, count = self._read("II", start)
            self._zero(start, 8 + 4 * count, self._usable_bytes)
            for page in self._read(f"{count}I", start + 8):
                self._zero(self._visit(page), 0, self._usable_bytes)

    def _erase_tree_page(self, start: int) -> tuple[int, slice, list[int]]:
        """Zero a B-tree page's gap and free blocks. Return its kind, cell pointers and children."""
        header = start or HEADER_BYTES
        kind, block, count, content = self._read("BHHH", header)
        if kind not in (_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF):
            raise ValueError(f"page {start // self._page_bytes + 1} has an invalid header")
        is_interior = kind in (_INDEX_INTERIOR, _TABLE_INTERIOR)
        pointers = header + (12 if is_interior else 8)
        cells = slice(pointers, pointers + 2 * count)
        end = content or 65536
        self._zero(start, cells.stop - start, end)
        while block:
            if block < end:  # Free blocks are in ascending order, so this one would be a cycle.
                raise ValueError(f"page {start // self._page_bytes + 1} has an invalid free block")
            following, length = self._read("HH", start + block)
            end = block + length
            self._zero(start, block + 4, end)
            block = following
        if not is_interior:
            return kind, cells, []
        links = [header + 8, *(start + cell for cell in self._list_cells(cells))]
        return kind, cells, [self._read("I", link)[0] for link in links]

    def _erase_overflow_tails(self, kind: int, start: int, cells: slice) -> None:
        """Zero the rest of each large row's last page, which may have been another row's page."""
        data, usable = self._data, self._usable_bytes
        local_max = usable - 35 if kind == _TABLE_LEAF else (usable - 12) * 64 // 255 - 23
        local_min = (usable - 12) * 32 // 255 - 23
        first = start + (4 if kind == _INDEX_INTERIOR else 0)
        for cell in self._list_cells(cells):
            size = data[first + cell]
            if size < 0x80 and size <= local_max:  # This is a shortcut for small rows.
                continue
            size, offset = self._read_varint(first + cell)
            pages, tail = divmod(size - local_min, usable - 4)
            if size <= local_max:
                continue
            if kind == _TABLE_LEAF:
                _, offset = self._read_varint(offset)  # This is the rowid.
            is_tail_local = local_min + tail <= local_max
            link = offset + local_min + (tail if is_tail_local else 0)
            for _ in range(pages + (not is_tail_local)):
                link = self._visit(self._read("I", link)[0])
            if not is_tail_local:
                self._zero(link, 4 + tail, usable)

    def _visit(self, page: int) -> int:
        """Return the offset of a page."""
        if page not in self._unvisited:
            raise ValueError(f"page {page} is missing or used twice")
        self._unvisited.remove(page)
        return (page - 1) * self._page_bytes

    def _zero(self, page_start: int, start: int, end: int) -> None:
        if not start <= end <= self._usable_bytes:
            raise ValueError(f"page {page_start // self._page_bytes + 1} has an invalid length")
        self._data[page_start + start : page_start + end] = bytes(end - start)

    def _list_cells(self, pointers: slice) -> tuple[int, ...]:
        return self._read(f"{(pointers.stop - pointers.start) // 2}H", pointers.start)

    def _read(self, layout: str, offset: int) -> tuple[int, ...]:
        return struct.unpack_from(f">{layout}", self._data, offset)

    def _read_varint(self, offset: int) -> tuple[int, int]:
        """Return a variable-length integer, and the offset after it."""
        value = 0
        for end in range(offset + 1, offset + 9):
            byte = self._data[end - 1]
            value = value << 7 | byte & 0x7F
            if byte < 0x80:
                return value, end
        return value << 8 | self._data[offset + 8], offset + 9
