"""The contents of a local cache, and how a stream of changes updates them.

This module uses no threads and no network, only a clock for `age_s`. One thread or task applies the
stream in order, and any thread may read `rows`.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from ..base.callbacks import log_callback_error
from ..base.coroutines import refuse_coroutine
from ..base.deferred import dataclass
from ..base.portable import seconds_since_boot
from ..errors import HeroctlError
from .frozen import freeze, register_yaml_representers

T = TypeVar("T")

OnChange = Callable[[str, T | None], object]  # It receives a name and its new value, or None.

log = logging.getLogger("heroctl.copies")


@dataclass(frozen=True, slots=True)
class UndecodableRow:
    """What a cache holds for a row that it cannot decode, so that only reads of that row fail.

    It keeps the parts of the error, because an exception would keep its frames and the row alive.
    """

    error_class: type[HeroctlError]
    message: str
    hint: str | None

    def build_error(self) -> HeroctlError:
        """Return the error for a read that includes this row."""
        return self.error_class(self.message, hint=self.hint)


class CacheContents(Generic[T]):
    """All rows of one type by name, complete up to `cursor`.

    Readers see all changes of a revision or none. A single change is one atomic dict operation;
    several changes are applied to a copy, which then replaces the old dict.
    """

    def __init__(self, on_change: OnChange[T] | None = None) -> None:
        register_yaml_representers()
        self._on_change: OnChange[T] | None = on_change
        self._is_loaded = False  # Whether the first load, which is not reported, is complete.
        self.rows: dict[str, T] = {}  # Read-only. Fetch it once for related reads.
        self.cursor: str | None = None  # None until the first load is complete.
        self.refused: HeroctlError | None = None  # Why the rows may not be read.
        self.is_current = False  # Whether the stream has caught up.
        self._as_of_s = -math.inf  # Everything committed by this time is included.
        self._reloading: dict[str, T] | None = None  # The rows of an unfinished full reload.
        self._pending: list[tuple[str, T | None]] = []  # The changes of an incomplete revision.
        self._pending_revision = 0  # The number of that revision.

    @property
    def revision(self) -> int:
        """The revision up to which `rows` is complete, or 0 before the first load."""
        return 0 if self.cursor is None else _parse_cursor_revision(self.cursor)

    @property
    def reloaded_count(self) -> int:
        """The number of rows received so far in the current full reload."""
        return len(self._reloading or ())

    @property
    def age_s(self) -> float:
        """The maximum staleness: every write older than this many seconds is in `rows`."""
        return max(0.0, seconds_since_boot() - self._as_of_s)

    def deny_reads(self, error: HeroctlError) -> None:
        """Make reads of the cache raise `error` until the next full reload.

        The rows are not cleared, because a concurrent reader that has already checked for the error
        would wrongly see an empty cache.
        """
        self.refused = error
        self.cursor = None
        self._as_of_s = -math.inf

    def drop_callback(self) -> None:
        """Start no further call of `on_change`, although the stream may take a moment to end."""
        self._on_change = None

    def begin_stream(self) -> None:
        """Prepare for a new stream from `cursor`, discarding any partially received data."""
        self._reloading = None
        self._pending.clear()
        self.is_current = False

    def begin_reload(self) -> None:
        """Start a full reload: `apply_change` then adds each row, and `advance_to` ends it."""
        self._reloading = {}

    def apply_change(self, cursor: str, revision: int, name: str, value: T | None) -> None:
        """Apply a change to the row `name`, or delete the row if `value` is None.

        The changes of one revision are buffered, and become visible together when `cursor` reaches
        `revision`.
        """
        value = freeze(value)
        if self._reloading is not None:
            if value is not None:
                self._reloading[name] = value
            return
        self._pending.append((name, value))
        self._pending_revision = revision
        self._apply_buffered_changes(cursor)

    def advance_to(self, cursor: str, as_of_s: float) -> None:
        """Record that every change up to `cursor` has been received.

        Those changes include every write up to the time since boot `as_of_s`. Pass minus infinity
        if that is unknown, for example while more changes are on their way.
        """
        if self._reloading is not None:
            old = self.rows
            new = self._reloading
            self.rows = new
            self._reloading = None
            self.refused = None
            if self._is_loaded and self._on_change is not None:
                names = sorted(name for name in old | new if old.get(name) != new.get(name))
                self._call_on_change_callback((name, new.get(name)) for name in names)
            self._is_loaded = True
        self._apply_buffered_changes(cursor)
        self.is_current |= as_of_s > -math.inf
        self._as_of_s = max(self._as_of_s, as_of_s)

    def _apply_buffered_changes(self, cursor: str) -> None:
        if self._pending and _parse_cursor_revision(cursor) >= self._pending_revision:
            rows = self.rows if len(self._pending) == 1 else self.rows.copy()
            for name, value in self._pending:
                if value is None:
                    rows.pop(name, None)  # A resumed stream may repeat a deletion.
                else:
                    rows[name] = value
            self.rows = rows
            self._call_on_change_callback(self._pending)
            self._pending.clear()
        # Set this last: if a fork interrupts the update, the changes are sent again.
        self.cursor = cursor

    def _call_on_change_callback(self, changes: Iterable[tuple[str, T | None]]) -> None:
        for name, value in changes:
            if (on_change := self._on_change) is None:
                return
            if type(value) is UndecodableRow:  # None would report a deletion.
                log.error("on_change is not called for %s, because it cannot be decoded", name)
                continue
            try:
                refuse_coroutine("on_change", on_change(name, value))
            except BaseException as error:  # noqa: BLE001 - it must not make the cache stale
                log_callback_error(log, f"the on_change callback for {name}", error)


def _parse_cursor_revision(cursor: str) -> int:
    """Return the revision of an `EPOCH.REVISION` cursor, ignoring any further parts."""
    return int(cursor.split(".", 2)[1])
