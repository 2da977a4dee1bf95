"""Transform the result of a future without blocking a thread."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from ..callbacks import GuardedFuture

T = TypeVar("T")
U = TypeVar("U")


def map_future(source: Future[T], convert: Callable[[T], U]) -> Future[U]:
    """Return a future for `convert(result)`, which fails if `source` or `convert` does."""
    target: Future[U] = GuardedFuture()
    target.set_running_or_notify_cancel()

    def complete_target_future(_: Future[T]) -> None:
        try:
            target.set_result(convert(source.result()))
        except Exception as error:  # noqa: BLE001 - passed on to the future's owner
            target.set_exception(error)

    source.add_done_callback(complete_target_future)
    return target
