"""Make background threads late, as a busy machine sometimes does. See `pytest --late-threads`."""

from __future__ import annotations

import random
import threading
from typing import Final

import pytest

_MAX_DELAY_S: Final = 0.05  # Far below any election timeout.


def delay_background_threads(patch: pytest.MonkeyPatch) -> None:
    """Delay each thread but the main one when it starts, and after it has waited for an event.

    A test that reads the result of background work without waiting for it then usually fails.
    """
    run = threading.Thread.run
    wait = threading.Event.wait
    never = threading.Event()
    delays = random.Random(0)

    def delay() -> None:
        if threading.current_thread() is not threading.main_thread():
            wait(never, delays.uniform(0, _MAX_DELAY_S))

    def run_late(thread: threading.Thread) -> None:
        delay()
        run(thread)

    def wake_late(event: threading.Event, timeout: float | None = None) -> bool:
        is_set = wait(event, timeout)
        delay()
        return is_set

    patch.setattr(threading.Thread, "run", run_late)
    patch.setattr(threading.Event, "wait", wake_late)
