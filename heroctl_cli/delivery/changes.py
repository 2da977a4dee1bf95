"""Notice changes to selected secrets and settings, across outages and restores."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable
from typing import Final

import click

from heroctl_core import Client
from heroctl_core.client.values import watch_changed_names
from heroctl_core.errors import HeroctlError

from ..terminal import output, signals
from .selection import Selector, SelectorIndex

_RETRY_DELAY_S: Final = 1.0
_MAX_RETRY_DELAY_S: Final = 30.0
_SETTLE_S: Final = 0.2  # A burst of writes within this time causes one refresh.


class ChangeMonitor:
    """Call a function whenever selected values may have changed.

    Each watch also causes a call when it connects and when it breaks, so that no change of a value
    or of a permission is missed.
    """

    def __init__(self, open_client: Callable[[], Client]) -> None:
        self._open_client = open_client
        self._context = click.get_current_context()
        self._index = SelectorIndex(())
        self._watched_kinds: set[str] = set()
        self._changed = threading.Event()

    def select(self, selectors: Iterable[Selector]) -> None:
        """Replace the selection, and start watching any kind that is new."""
        previous = self._index
        self._index = SelectorIndex(selectors)
        if self._index.selectors - previous.selectors:
            self._changed.set()  # Changes to these values have been ignored so far.
        for kind in {selector.kind for selector in self._index.selectors} - self._watched_kinds:
            self._watched_kinds.add(kind)
            threading.Thread(target=self._watch_kind, args=(kind,), daemon=True).start()

    def run(self, refresh: Callable[[], object], fallback: str) -> None:
        """Call `refresh` after each change, forever, and retry it when it fails.

        Each new error is printed once as a warning, after the text `fallback`.
        """
        reported = None
        retry_s = None
        while True:
            self._wait_for_change(retry_s or math.inf)
            time.sleep(_SETTLE_S)
            self._changed.clear()
            try:
                refresh()
                reported = None
                retry_s = None
            except HeroctlError as error:
                if error.message != reported:
                    with self._context.scope(cleanup=False):
                        output.warn(f"{fallback}: {error.message}")
                reported = error.message
                retry_s = min(2 * retry_s, _MAX_RETRY_DELAY_S) if retry_s else _RETRY_DELAY_S

    def _wait_for_change(self, timeout_s: float) -> None:
        """Wait in short steps, so that signal handlers can run."""
        deadline_s = time.monotonic() + timeout_s
        while (remaining_s := deadline_s - time.monotonic()) > 0:
            if self._changed.wait(min(remaining_s, signals.POLL_INTERVAL_S)):
                return

    def _watch_kind(self, kind: str) -> None:
        def note_change(name: str | None) -> None:
            if name is None or self._index.find(kind, name):
                self._changed.set()

        while True:
            try:
                with self._open_client() as client:
                    watch_changed_names(client, kind, note_change)
            except HeroctlError:  # The refresh reports the error if it persists.
                self._changed.set()
                time.sleep(_RETRY_DELAY_S)
