"""Lay out plain-text tables that fit the width of a terminal. This module does no I/O."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from itertools import accumulate, takewhile
from typing import Final

NO_VALUE: Final = "-"
_GAP: Final = "  "
_MIN_COLUMN_WIDTHS: Final = (8, 4)
_UNTRUNCATABLE_CELL: Final = re.compile(r"[-+]?[0-9][0-9T:.+-]{0,24}Z?( [a-zA-Z]+)?")
_ALIGNED_WIDTH_MAX: Final = 1000  # One huge cell must not pad every other row to its width.
_ELLIPSIS: Final = "…"

Row = Sequence[str]


class TableLayout:
    """The column layout of a table whose rows may arrive in batches.

    Later batches use the same columns as the first, and the columns never shrink to fit shorter
    cells. `width` is the maximum line width; if it is None, no cell is truncated. The first column,
    the name, is never truncated. If the table is too wide, columns without any value are dropped
    first.
    """

    def __init__(self, headings: Row, width: int | None) -> None:
        self._headings = headings
        self._width = width
        self._columns: Sequence[int] = ()  # The indexes of the visible columns.
        self._widths: Sequence[int] = ()

    def format_rows(self, rows: Sequence[Row]) -> list[str]:
        """Format a batch of rows as lines, preceded by the headings in the first batch."""
        rows = [self._headings, *rows]
        is_first = not self._columns
        if is_first:
            self._columns = range(len(self._headings))
            if self._measure_excess_line_width(_measure_column_widths(rows)) > 0:
                self._columns = _find_nonempty_columns(rows)
        rows = [[row[column] for column in self._columns] for row in rows]
        widths = _measure_column_widths(rows)
        self._widths = [max(pair) for pair in zip(widths, self._widths or widths, strict=True)]
        if self._measure_excess_line_width(self._widths) > 0:
            self._shrink_columns(
                [
                    n
                    for n, column in enumerate(zip(*rows, strict=True))
                    if _is_truncatable_column(column)
                ]
            )
        fit = _pad_cell if self._width is None else _pad_or_truncate_cell
        return [
            _GAP.join(
                fit(cell, cell_width) for cell, cell_width in zip(row, self._widths, strict=True)
            ).rstrip()
            for row in rows[not is_first :]
        ]

    def _measure_excess_line_width(self, widths: Sequence[int]) -> int:
        """Return by how much a line with these column widths exceeds the maximum width."""
        if self._width is None:
            return 0
        return sum(widths) + len(_GAP) * (len(widths) - 1) - self._width

    def _shrink_columns(self, text_columns: Sequence[int]) -> None:
        """Shrink `text_columns`, widest first, until the line fits.

        A second pass uses a smaller minimum width. If that is not enough, the line stays too long.
        """
        widths = list(self._widths)
        for min_width in _MIN_COLUMN_WIDTHS:
            for column in sorted(text_columns, key=lambda column: -self._widths[column]):
                if column:
                    widths[column] -= max(
                        0, min(self._measure_excess_line_width(widths), widths[column] - min_width)
                    )
        self._widths = widths


def _measure_column_widths(rows: Sequence[Row]) -> list[int]:
    return [
        min(max(map(_measure_display_width, column)), _ALIGNED_WIDTH_MAX)
        for column in zip(*rows, strict=True)
    ]


def _find_nonempty_columns(rows: Sequence[Row]) -> Sequence[int]:
    return [
        number
        for number, column in enumerate(zip(*rows, strict=True))
        if number == 0 or any(cell != NO_VALUE for cell in column[1:])
    ]


def _is_truncatable_column(column: Row) -> bool:
    """Check whether a column holds text that can be truncated.

    Times, numbers and addresses are useful only when they are complete.
    """
    return any(cell != NO_VALUE and not _UNTRUNCATABLE_CELL.fullmatch(cell) for cell in column[1:])


def _pad_cell(cell: str, cell_width: int) -> str:
    return cell + " " * (cell_width - _measure_display_width(cell))


def _pad_or_truncate_cell(cell: str, cell_width: int) -> str:
    """Pad or truncate a cell to exactly `cell_width` terminal columns.

    Paths and image names keep their end, which is the more informative part.
    """
    if _measure_display_width(cell) <= cell_width:
        return _pad_cell(cell, cell_width)
    keeps_end = "/" in cell
    widths = accumulate(map(_measure_display_width, reversed(cell) if keeps_end else cell))
    count = sum(1 for _ in takewhile(lambda width: width < cell_width, widths))
    return _pad_cell(
        _ELLIPSIS + cell[len(cell) - count :] if keeps_end else cell[:count] + _ELLIPSIS, cell_width
    )


def _measure_display_width(text: str) -> int:
    """Return the display width of `text`, counting wide characters as 2 and combining as 0."""
    if text.isascii():
        return len(text)
    return sum(
        0 if unicodedata.combining(c) else 2 if unicodedata.east_asian_width(c) in "WF" else 1
        for c in text
    )
