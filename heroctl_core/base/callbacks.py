"""Keep a user's callback from ending the background thread that runs it, whatever it raises."""

from __future__ import annotations

import logging
import threading
from concurrent.futures import Future
from typing import Any, Final, TypeVar

from .logged_errors import redact_exception

T = TypeVar("T")

_EXIT_HINT: Final = (
    ": sys.exit() cannot end the process from a background thread; "
    "use os.kill(os.getpid(), signal.SIGTERM)"
)


def is_process_exit(error: BaseException) -> bool:
    """Check whether an error is an exit or an interrupt that would end the process."""
    is_main_thread = threading.current_thread() is threading.main_thread()
    return is_main_thread and not isinstance(error, Exception)


def log_callback_error(log: logging.Logger, callback: str, error: BaseException) -> None:
    """Log the error of a callback, or raise it again if it ends the process."""
    if is_process_exit(error):
        raise error
    hint = _EXIT_HINT if isinstance(error, SystemExit) else ""
    log.error("%s failed%s", callback, hint, exc_info=redact_exception(error))


class GuardedFuture(Future[T]):
    """A future whose callbacks cannot end the thread that completes it, even with `sys.exit`."""

    _done_callbacks: Any

    def _invoke_callbacks(self) -> None:
        for callback in self._done_callbacks:
            try:
                callback(self)
            except BaseException as error:  # noqa: BLE001 - user code, which is logged
                log_callback_error(logging.getLogger("heroctl"), "a future's callback", error)
