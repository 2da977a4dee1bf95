"""Wait for `open` to return, and for the threads that call hooks."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from ...base.formatting import shell_quote
from ...base.threads.cancellation import raise_if_cancelled
from ...base.threads.deadlines import limit_wait

SETTLE_S: Final = 5.0  # A save waits this long for `open`, and again for `after_restore`.
NOT_OPENED: Final = "open has not returned yet"
_ASSIGNMENT_S: Final = 0.1  # The program gets this long to store the result of `open`.
_POLL_S: Final = 0.002


def wait_until(condition: Callable[[], object], timeout_s: float) -> bool:
    """Wait for `condition` until the timeout or the current call's deadline, and return it.

    This polls, because a signal handler may close the node on a thread that is already waiting.
    """
    until_s = time.monotonic() + limit_wait(timeout_s)
    while not condition():
        if time.monotonic() >= until_s:
            return False
        raise_if_cancelled()
        time.sleep(_POLL_S)
    return True


def describe_wait_for_quorum(name: str, data_dir: Path) -> str:
    """Say why `open` or `connect` has not returned."""
    return (
        f"waiting for a quorum, without which extension {name} cannot load its data; to see why: "
        f"HEROCTL_DATA_DIR={shell_quote(data_dir.absolute())} heroctl status"
    )


class Opening:
    """The progress of `ControlPlane.open`, whose result most hooks use. Thread-safe.

    Attributes:
        needs_snapshot: Whether `open` is waiting for a snapshot, which must not wait in turn.
    """

    def __init__(self) -> None:
        self.needs_snapshot = False
        self._returned_s = math.inf
        self._thread: threading.Thread | None = None

    def finish(self) -> None:
        """Note that `open` is about to return on this thread."""
        self._returned_s = time.monotonic() + _ASSIGNMENT_S
        self._thread = threading.current_thread()

    @property
    def has_succeeded(self) -> bool:
        """Whether `open` has returned or is about to."""
        return self._thread is not None

    @property
    def has_returned(self) -> bool:
        """Whether the program has had time to store the result of `open`."""
        return time.monotonic() >= self._returned_s

    def wait(self) -> bool:
        """Wait briefly for `open` to return, and return whether it has."""
        if self._thread is threading.current_thread():  # The caller of `open` has its result.
            self._returned_s = 0.0
        wait_until(lambda: self.has_returned or self.needs_snapshot, SETTLE_S)
        return self.has_returned
