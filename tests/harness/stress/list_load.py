"""Check that lists of several pages show one revision, while transactions change both ends."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

from heroctl_core import Client, NodeFault, NotApplied, OutcomeUnknown, Unreachable

from .call_history import CallHistory

PREFIX: Final = "listed/"
END: Final = PREFIX + "zz"  # It sorts after every row.
_EDGES: Final = (PREFIX + "a", PREFIX + "z")
_TRANSACTION_ROWS: Final = 500
_WRITE_PAUSE_S: Final = 0.02
_LIST_PAUSE_S: Final = 0.5


class ListLoad:
    """A writer and a reader that run from start() until stop()."""

    def __init__(self, client: Client, history: CallHistory, *, rows: int = 2500) -> None:
        self._client = client
        self._history = history
        first, last = _EDGES
        self._names = [first, *(f"{PREFIX}m{number:06}" for number in range(rows - 2)), last]
        self.acknowledged_revision = 0
        self._stopped = threading.Event()
        self._threads = [
            threading.Thread(target=self._repeat, args=arguments, daemon=True)
            for arguments in ((self._write_edges, _WRITE_PAUSE_S), (self._list, _LIST_PAUSE_S))
        ]

    def start(self) -> None:
        """Store the rows, and start the threads."""
        for start in range(0, len(self._names), _TRANSACTION_ROWS):
            self._write(self._names[start : start + _TRANSACTION_ROWS], 0)
        self._write_edges(1)
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Wait for the calls in flight, and close the client."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        self._client.close()

    def check(self, rows: Sequence[tuple[str, int]], min_revision: int) -> None:
        """Record a violation unless these names and revisions are a whole and current list."""
        self._history.count("lists checked")
        if [name for name, _ in rows] != self._names:
            self._history.record_violation(f"a list of {len(rows)} rows has the wrong names")
        elif (first := rows[0][1]) != (last := rows[-1][1]):
            self._history.record_violation(f"a list mixes the revisions {first} and {last}")
        elif first < min_revision:
            self._history.record_violation(f"a list shows revision {first} after {min_revision}")

    def _repeat(self, step: Callable[[int], None], pause_s: float) -> None:
        numbers = count(2)
        try:
            while not self._stopped.wait(pause_s):
                with suppress(NotApplied, OutcomeUnknown, Unreachable, NodeFault):
                    step(next(numbers))
        except Exception as error:  # noqa: BLE001 - a bug must fail the whole run
            self._history.record_violation(f"the list client failed: {error!r}")

    def _write(self, names: Sequence[str], value: int) -> int:
        parts = [self._client.settings.put_command(name, value) for name in names]
        return self._client.transaction(parts).revision

    def _write_edges(self, value: int) -> None:
        self.acknowledged_revision = self._write(_EDGES, value)

    def _list(self, number: int) -> None:
        min_revision = self.acknowledged_revision
        rows = self._client.settings.page(PREFIX, before=END if number % 2 else None)
        self.check([(row.name, row.revision) for row in rows], min_revision)
