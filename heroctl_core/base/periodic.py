"""What a node does on its own now and then: a duty is a function that looks whether it is due."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from functools import wraps
from typing import Final

from ..errors import HeroctlError

INTERVAL_S: Final = 5.0

log = logging.getLogger("heroctl.duties")

Duty = Callable[[], object]


def unless(is_paused: Callable[[], bool], *duties: Duty) -> list[Duty]:
    """The same duties, which do nothing while it is paused."""

    def resting(duty: Duty) -> Duty:
        return wraps(duty)(lambda: None if is_paused() else duty())

    return [resting(duty) for duty in duties]


class Duties:
    """A thread that calls every duty once in `every_s` seconds."""

    def __init__(self, *duties: Duty, every_s: float = INTERVAL_S) -> None:
        self._duties = duties
        self._every_s = every_s
        self._failures: dict[Duty, Exception] = {}  # of the last call
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="heroctl-duties", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self, wait_s: float | None = None) -> None:
        """Returns when nothing is done any more, at the latest after `wait_s` seconds."""
        self._stopped.set()
        if self._thread.is_alive():
            self._thread.join(wait_s)

    def run_all(self) -> None:
        """Calls every duty once; one that fails keeps no other from its turn."""
        for duty in self._duties:
            try:
                duty()
            except HeroctlError as error:  # it is tried again after the interval
                if self._record_failure(duty, error):
                    log.warning("%s: %s", duty.__qualname__, error)
            except Exception as error:  # a defect of one: without this thread certificates run out
                if self._record_failure(duty, error):
                    log.exception("%s failed", duty.__qualname__)
            else:
                if self._failures.pop(duty, None) is not None:
                    log.info("%s works again", duty.__qualname__)

    def list_warnings(self) -> list[str]:
        """Return a warning for each duty whose last call hit an unexpected error. Thread-safe."""
        return [
            f"the periodic task {duty.__qualname__} fails with {type(error).__name__}: see the log"
            for duty, error in self._failures.copy().items()
            if not isinstance(error, HeroctlError)
        ]

    def _record_failure(self, duty: Duty, error: Exception) -> bool:
        """Record a failure, and return whether it differs from that of the previous call."""
        previous, self._failures[duty] = self._failures.get(duty), error
        return repr(previous) != repr(error)

    def _run(self) -> None:
        while not self._stopped.wait(self._every_s):
            self.run_all()
