"""Run a blocking function in its own daemon thread."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


def start_in_thread(function: Callable[[], T]) -> Future[T]:
    """Call `function` in a daemon thread, and return a future for its result.

    If the caller stops waiting, the thread keeps running, at most until the process exits.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run_and_resolve_future() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 – the future passes it to the caller
            future.set_exception(error)

    threading.Thread(target=run_and_resolve_future, name="heroctl-client", daemon=True).start()
    return future
