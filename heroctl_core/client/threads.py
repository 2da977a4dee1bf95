"""Run a blocking function in its own daemon thread."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from ..base.threads.library_threads import create_library_thread
from ..base.threads.starts import start_or_refuse, start_or_run

T = TypeVar("T")


def start_in_thread(function: Callable[[], T], *, may_block: bool = True) -> Future[T]:
    """Call `function` in a daemon thread, and return a future for its result.

    If the caller stops waiting, the thread keeps running, at most until the process exits.
    If no thread can start, the caller runs `function` itself, so that a lock is still released.
    Without `may_block`, that is refused instead.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run_and_resolve_future() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 – the future passes it to the caller
            future.set_exception(error)

    start = start_or_run if may_block else start_or_refuse
    start(create_library_thread(run_and_resolve_future, name="heroctl-client"))
    return future
