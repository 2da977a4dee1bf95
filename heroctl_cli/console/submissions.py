"""Perform each submitted form once, even if a double click sends it twice."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from threading import Lock
from typing import Final

from .page import ConsolePage, PageRequest

_DOUBLE_CLICK_S: Final = 1.0
_CONFIRMATION_S: Final = 8.0

# A sentence that confirms the action, or the page that explains its failure.
ActionResult = str | ConsolePage


@dataclass(frozen=True, slots=True)
class _Submission:
    request: PageRequest
    result: ActionResult
    ended_s: float

    def is_repeated_by(self, request: PageRequest, received_s: float) -> bool:
        """Check whether `request` is a second click. After a failure, it is a new attempt."""
        grace_s = _DOUBLE_CLICK_S if isinstance(self.result, str) else 0.0
        is_same = (request.path, request.form) == (self.request.path, self.request.form)
        return is_same and received_s < self.ended_s + grace_s


class FormSubmissions:
    """Performs the actions of one console in turn, and remembers the last. It is thread-safe."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._lock = Lock()
        self._last: _Submission | None = None

    def perform_once(self, request: PageRequest, act: Callable[[], ActionResult]) -> ActionResult:
        """Return the result of `act`, or the previous result if `request` only repeats it."""
        received_s = self._monotonic()
        with self._lock:
            if self._last is None or not self._last.is_repeated_by(request, received_s):
                self._last = _Submission(request, act(), self._monotonic())
            return self._last.result

    def get_confirmation(self, path: str) -> str:
        """Return the confirmation of an action that has just succeeded on this page, or ""."""
        last = self._last
        if last is None or last.request.path != path or not isinstance(last.result, str):
            return ""
        return last.result if self._monotonic() < last.ended_s + _CONFIRMATION_S else ""
