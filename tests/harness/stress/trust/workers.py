"""Threads that repeat a step of a load while nodes come and go."""

from __future__ import annotations

import threading
import traceback
from collections.abc import Callable
from contextlib import suppress

from ..transaction_caller import UNAVAILABLE_ERRORS


class Workers:
    """A group of threads. An error other than an unavailable cluster goes to `record_failure`."""

    def __init__(self, record_failure: Callable[[str], None]) -> None:
        self.stopped = threading.Event()
        self._record_failure = record_failure
        self._threads: list[threading.Thread] = []

    def repeat(self, step: Callable[[], object], pause_s: float) -> None:
        """Call `step` repeatedly on a new thread, until `stopped` is set."""
        thread = threading.Thread(target=self._run, args=(step, pause_s), daemon=True)
        self._threads.append(thread)
        thread.start()

    def stop(self) -> None:
        """Start no more steps, and wait for those in progress."""
        self.stopped.set()
        for thread in self._threads:
            thread.join()

    def _run(self, step: Callable[[], object], pause_s: float) -> None:
        try:
            while not self.stopped.wait(pause_s):
                with suppress(*UNAVAILABLE_ERRORS):
                    step()
        except Exception:  # noqa: BLE001 - a bug must fail the whole run
            self._record_failure(traceback.format_exc())
