"""Run the hooks of extensions, and describe those that fail or hang."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Final, NamedTuple

from ...base.coroutines import run_to_completion
from ...base.hook_scope import snapshot_hook_scope
from ...base.quoting import quote, shorten
from ...base.redaction import redact_excerpt
from ...errors import HeroctlError

HANG_S: Final = 60.0  # A hook that has run for this long counts as hanging.
_CAUSE_CHARACTERS: Final = 300


class _RunningCall(NamedTuple):
    extension: str
    hook: str
    started_s: float


class HookCalls:
    """A runner of hooks that knows which of them have not returned yet. Thread-safe."""

    def __init__(self) -> None:
        self._running: dict[object, _RunningCall] = {}

    def run(self, extension: str, hook: str, function: Callable[[], object]) -> object:
        """Call a hook on this thread, and return its result or raise its exception."""
        token = object()
        try:
            self._running[token] = _RunningCall(extension, hook, time.monotonic())
            with nullcontext() if hook == "on_mode_change" else snapshot_hook_scope():
                return run_to_completion(f"extension {extension}", function())
        finally:
            self._running.pop(token, None)

    def find_hanging(self, timeout_s: float | None = None) -> dict[str, str]:
        """Describe the calls that have run for `timeout_s`, or else HANG_S, by extension."""
        timeout_s = HANG_S if timeout_s is None else timeout_s
        now_s = time.monotonic()
        return {
            call.extension: f"{call.hook} has not returned within {timeout_s:g} s"
            for call in self._running.copy().values()
            if now_s - call.started_s >= timeout_s
        }


def describe_error(error: BaseException) -> str:
    """Describe the exception of a hook briefly, and without the secrets that it may quote."""
    text = type(error).__name__
    with suppress(Exception):  # The exception's `__repr__` is the user's code too.
        if isinstance(error, UnicodeError):  # Its `repr` contains all of the data.
            text = f"{text}: {error}"
        else:
            text = error.message if isinstance(error, HeroctlError) else quote(error, sys.maxsize)
    return shorten(redact_excerpt(text), _CAUSE_CHARACTERS)
