"""Lay out plain-text tables that fit the width of a terminal. This module does no I/O."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate, repeat, takewhile
from typing import Final

NO_VALUE: Final = "-"
_GAP: Final = "  "
_MIN_COLUMN_WIDTHS: Final = (8, 4)
_UNTRUNCATABLE_CELL: Final = re.compile(r"[-+]?[0-9][0-9T:.+-]{0,24}Z?( [a-zA-Z]+)?")
_ALIGNED_WIDTH_MAX: Final = 1000  # One huge cell must not pad every other row to its width.
# Longer text fits no column, so it is not measured. This leaves room for combining characters.
_MEASURED_LENGTH_MAX: Final = 4 * _ALIGNED_WIDTH_MAX
_PRINTABLE_ASCII: Final = bytes(range(0x20, 0x7F))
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
        columns: list[Row] = list(zip(self._headings, *rows, strict=True))
        cell_widths = [list(map(_measure_display_width, column)) for column in columns]
        is_first = not self._columns
        if is_first:
            self._columns = range(len(self._headings))
            if self._measure_excess_line_width(_find_column_widths(cell_widths)) > 0:
                self._columns = _find_nonempty_columns(columns)
        columns = [columns[number] for number in self._columns]
        cell_widths = [cell_widths[number] for number in self._columns]
        widths = _find_column_widths(cell_widths)
        self._widths = [max(pair) for pair in zip(widths, self._widths or widths, strict=True)]
        if self._measure_excess_line_width(self._widths) > 0:
            self._shrink_columns(
                [n for n, column in enumerate(columns) if _is_truncatable_column(column)]
            )
        fit = _pad_cell if self._width is None else _pad_or_truncate_cell
        fitted = [
            map(fit, column, measured, repeat(width))
            for column, measured, width in zip(columns, cell_widths, self._widths, strict=True)
        ]
        return [_GAP.join(row).rstrip() for row in zip(*fitted, strict=True)][not is_first :]

    def _measure_excess_line_width(self, widths: Sequence[int]) -> int:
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


def _find_column_widths(cell_widths: Sequence[Sequence[int]]) -> list[int]:
    return [min(max(column), _ALIGNED_WIDTH_MAX) for column in cell_widths]


def _find_nonempty_columns(columns: Sequence[Row]) -> Sequence[int]:
    return [
        number
        for number, column in enumerate(columns)
        if number == 0 or any(cell != NO_VALUE for cell in column[1:])
    ]


def _is_truncatable_column(column: Row) -> bool:
    """Check whether a column holds text that can be truncated.

    Times, numbers and addresses are useful only when they are complete.
    """
    return any(cell != NO_VALUE and not _UNTRUNCATABLE_CELL.fullmatch(cell) for cell in column[1:])


def _pad_cell(cell: str, cell_width: int, column_width: int) -> str:
    return cell + " " * (column_width - cell_width)


def _pad_or_truncate_cell(cell: str, cell_width: int, column_width: int) -> str:
    """Pad or truncate a cell to exactly `column_width` terminal columns.

    Paths and image names keep their end, which is the more informative part.
    """
    if cell_width > column_width:
        keeps_end = "/" in cell
        widths = accumulate(map(_measure_character, reversed(cell) if keeps_end else cell))
        count = len(list(takewhile(column_width.__gt__, widths)))
        cell = _ELLIPSIS + cell[len(cell) - count :] if keeps_end else cell[:count] + _ELLIPSIS
        cell_width = _measure_display_width(cell)
    return _pad_cell(cell, cell_width, column_width)


def drop_printable_ascii(text: str) -> str:
    """Return the other characters of `text`. This is much faster than examining each."""
    encoded = text.encode(errors="surrogatepass")
    return encoded.translate(None, _PRINTABLE_ASCII).decode(errors="surrogatepass")


def _measure_display_width(text: str) -> int:
    """Return the display width of `text`, counting wide characters as 2 and combining as 0."""
    if text.isascii() or len(text) > _MEASURED_LENGTH_MAX:
        return len(text)
    others = drop_printable_ascii(text)
    return len(text) - len(others) + sum(map(_measure_character, others))


@lru_cache(maxsize=16384)
def _measure_character(character: str) -> int:
    if unicodedata.combining(character):
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1
