"""The threads of continuous backup: one that cuts pieces, one for each destination. They are beside
those of snapshots, whose uploads may take an hour."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from ...errors import HeroctlError
from .lag import Exposure
from .segment_writer import Cutter
from .sender import Sender

T = TypeVar("T")

_RETRY_S: Final[float | None] = 30.0  # after a defect
_CLOSE_TIMEOUT_S: Final = 2.0  # a destination that is silent must not hold the node

log: Final = logging.getLogger("heroctl.backup")


class Continuous:
    """Sends the changes of one node's cluster while it leads, until it is closed."""

    def __init__(self, cutter: Cutter, senders: Sequence[Sender]) -> None:
        self._cutter = cutter
        self._senders = senders
        self._closing, self._cut_all = threading.Event(), threading.Event()
        self._changed = {sender.name: threading.Event() for sender in senders}
        jobs: dict[str, Callable[[], None]] = {"changes": self._cut}
        jobs |= {f"changes-{each.name}": partial(self._send, each) for each in senders}
        self._threads = [
            threading.Thread(target=job, name=f"heroctl-{name}", daemon=True)
            for name, job in jobs.items()
        ]

    @property
    def exposures(self) -> tuple[Exposure, ...]:
        """What each destination lacks, as of the last second."""
        return self._cutter.exposures

    def wake(self) -> None:
        """Check for a flush request and refresh `exposures` now."""
        self._cutter.is_called.set()

    def start(self) -> None:
        """Begins to work."""
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Sends what there is, unless another node leads: that one does it. Returns when it is
        done, or soon."""
        self._closing.set()
        self._cutter.is_called.set()
        until_s = time.monotonic() + _CLOSE_TIMEOUT_S
        for thread in self._threads:
            if thread.is_alive():
                thread.join(max(0.0, until_s - time.monotonic()))
        for sender in self._senders:  # who comes next does what is left
            sender.go_on(None)

    def _cut(self) -> None:
        while not self._closing.is_set():
            if _guarded(self._cutter.look, True):
                self._wake_senders()
            _guarded(self._cutter.keep_up, None)
            _guarded(self._cutter.expose, None)
            self._cutter.is_called.wait(self._cutter.wait_s)
            self._cutter.is_called.clear()
        _guarded(partial(self._cutter.look, at_once=True), False)
        self._cut_all.set()
        self._wake_senders()

    def _wake_senders(self) -> None:
        for changed in self._changed.values():
            changed.set()

    def _send(self, sender: Sender) -> None:
        is_last, changed = False, self._changed[sender.name]
        while not is_last:
            changed.clear()  # first: whoever sets it later than this is heard
            is_last, before = self._cut_all.is_set(), sender.sent
            wait_s = _guarded(sender.send_due, _RETRY_S)
            if sender.sent is not before:
                self._cutter.is_called.set()  # it tells how far the destination is
            if not is_last:
                changed.wait(wait_s)


def _guarded(duty: Callable[[], T], failed: T) -> T:
    """What it returns, `failed` after an error. A defect must not end continuous backup here."""
    try:
        return duty()
    except (HeroctlError, TimeoutError) as error:
        log.warning("changes have to wait: %s", str(error) or "this node is too busy")
    except Exception:
        log.exception("changes have to wait")
    return failed
