"""Long work ends when nobody waits for it any more.

Whoever starts the work says how to find out; loops over many rows ask now and then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, TypeVar

T = TypeVar("T")

_ROWS_AT_ONCE: Final = 500  # they take some milliseconds


_CHECK: Final[ContextVar[Callable[[], None]]] = ContextVar("check", default=lambda: None)


@contextmanager
def awaited(check: Callable[[], None]) -> Iterator[None]:
    """What this thread does inside ends with the error that `check` raises, or never begins."""
    check()
    before = _CHECK.set(check)
    try:
        yield
    finally:
        _CHECK.reset(before)


def while_awaited(items: Iterable[T]) -> Iterator[T]:
    """The items, as long as somebody waits for what becomes of them."""
    check = _CHECK.get()
    try:
        for number, item in enumerate(items):
            if number % _ROWS_AT_ONCE == 0:
                check()
            yield item
    finally:
        del items  # or the error would keep all rows until the collector comes
