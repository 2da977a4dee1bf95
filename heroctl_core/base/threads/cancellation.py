"""Cooperative cancellation of long-running work.

The code that starts the work supplies a check, and loops over many rows call it periodically.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, TypeVar

T = TypeVar("T")

_ITEMS_PER_CHECK: Final = 500  # Processing this many items takes a few milliseconds.


_CHECK: Final[ContextVar[Callable[[], None]]] = ContextVar("check", default=lambda: None)


@contextmanager
def cancellation_scope(check: Callable[[], None]) -> Iterator[None]:
    """Make long loops in this block cancellable.

    `check` is called on entry and then periodically by `iter_cancellable`. It raises to cancel.
    """
    check()
    reset_token = _CHECK.set(check)
    try:
        yield
    finally:
        _CHECK.reset(reset_token)


def raise_if_cancelled() -> None:
    """Call the check of the enclosing `cancellation_scope`."""
    _CHECK.get()()


def inherit_cancellation(call: Callable[[], T]) -> Callable[[], T]:
    """Return `call` for another thread, where the current `cancellation_scope` then applies too."""
    check = _CHECK.get()

    def call_in_scope() -> T:
        with cancellation_scope(check):
            return call()

    return call_in_scope


def iter_cancellable(items: Iterable[T]) -> Iterator[T]:
    """Yield `items`, periodically calling the check of the enclosing `cancellation_scope`."""
    check = _CHECK.get()
    try:
        for number, item in enumerate(items):
            if number % _ITEMS_PER_CHECK == 0:
                check()
            yield item
    finally:
        del items  # Otherwise the traceback keeps all rows alive until the next collection.
