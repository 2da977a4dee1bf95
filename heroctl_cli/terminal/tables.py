"""The lines of plain tables: columns below their headings, and no wider than the terminal. Pure."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from itertools import accumulate, takewhile
from typing import Final

NO_VALUE: Final = "-"
_GAP: Final = "  "
_CUT_WIDTHS: Final = (8, 4)
_WHOLE: Final = re.compile(r"[-+]?[0-9][0-9T:.+-]{0,24}Z?( [a-zA-Z]+)?")
_ALIGNED_WIDTH_MAX: Final = 1000  # one huge cell must not pad every other row to its width
_CUT: Final = "…"

Row = Sequence[str]


class Layout:
    """Lays out the rows of one table, also in parts: each part has the columns of the first, and
    they get no narrower.

    `width`: where a line must end; None: nowhere, and no cell is ever cut. The first column, the
    name, stays whole; where there is no room for all, columns without any value go first.
    """

    def __init__(self, headings: Row, width: int | None) -> None:
        self._headings = headings
        self._width = width
        self._columns: Sequence[int] = ()  # which of them are shown
        self._widths: Sequence[int] = ()

    def lines(self, rows: Sequence[Row]) -> list[str]:
        """The next rows as lines, below the headings where they are the first."""
        rows = [self._headings, *rows]
        is_first = not self._columns
        if is_first:
            self._columns = range(len(self._headings))
            if self._excess(_widths(rows)) > 0:
                self._columns = _with_values(rows)
        rows = [[row[column] for column in self._columns] for row in rows]
        widths = _widths(rows)
        self._widths = [max(pair) for pair in zip(widths, self._widths or widths, strict=True)]
        if self._excess(self._widths) > 0:
            self._narrow(
                [n for n, column in enumerate(zip(*rows, strict=True)) if _is_text(column)]
            )
        fit = _pad if self._width is None else _fitted
        return [
            _GAP.join(
                fit(cell, room) for cell, room in zip(row, self._widths, strict=True)
            ).rstrip()
            for row in rows[not is_first :]
        ]

    def _excess(self, widths: Sequence[int]) -> int:
        """How much too long a line with columns of these widths is."""
        if self._width is None:
            return 0
        return sum(widths) + len(_GAP) * (len(widths) - 1) - self._width

    def _narrow(self, texts: Sequence[int]) -> None:
        """Takes as much from the widest of the columns `texts` as is needed, then from the next.
        When that is not enough they get narrower still, and then the line is too long."""
        widths = list(self._widths)
        for least in _CUT_WIDTHS:
            for column in sorted(texts, key=lambda column: -self._widths[column]):
                if column:
                    widths[column] -= max(0, min(self._excess(widths), widths[column] - least))
        self._widths = widths


def _widths(rows: Sequence[Row]) -> list[int]:
    return [min(max(map(_width, column)), _ALIGNED_WIDTH_MAX) for column in zip(*rows, strict=True)]


def _with_values(rows: Sequence[Row]) -> Sequence[int]:
    return [
        number
        for number, column in enumerate(zip(*rows, strict=True))
        if number == 0 or any(cell != NO_VALUE for cell in column[1:])
    ]


def _is_text(column: Row) -> bool:
    """False for a column of times, numbers or addresses, which are of use only when whole."""
    return any(cell != NO_VALUE and not _WHOLE.fullmatch(cell) for cell in column[1:])


def _pad(cell: str, room: int) -> str:
    return cell + " " * (room - _width(cell))


def _fitted(cell: str, room: int) -> str:
    """The cell in exactly so many columns. Of a path or an image the end tells more."""
    if _width(cell) <= room:
        return _pad(cell, room)
    keeps_end = "/" in cell
    widths = accumulate(map(_width, reversed(cell) if keeps_end else cell))
    count = sum(1 for _ in takewhile(lambda width: width < room, widths))
    return _pad(_CUT + cell[len(cell) - count :] if keeps_end else cell[:count] + _CUT, room)


def _width(text: str) -> int:
    """Columns of a terminal: two for a wide character, none for one that joins the one before."""
    if text.isascii():
        return len(text)
    return sum(
        0 if unicodedata.combining(c) else 2 if unicodedata.east_asian_width(c) in "WF" else 1
        for c in text
    )
