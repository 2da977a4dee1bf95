"""A blocking adapter for the asyncio client, so that one test covers every kind of client."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Coroutine, Iterator
from typing import Any

WRAPPED_MODULES = ("heroctl_core.client.aio", "heroctl_core.cache.async_cache")


class BlockingAdapter:
    """A proxy for `inner` that runs each coroutine to completion on one event loop."""

    def __init__(self, inner: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._inner = inner
        self._loop = loop

    def __getattr__(self, name: str) -> Any:
        return self._wrap_value(getattr(self._inner, name))

    def __getitem__(self, name: str) -> Any:
        return self._wrap_value(self._inner[name])

    def __iter__(self) -> Iterator[Any]:
        changes = aiter(self._inner)
        while True:
            try:
                yield self._loop.run_until_complete(anext(changes))
            except StopAsyncIteration:
                return

    def __enter__(self) -> BlockingAdapter:
        self._loop.run_until_complete(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.run_until_complete(self._inner.__aexit__(None, None, None))

    def _wrap_value(self, value: Any) -> Any:
        if isinstance(value, Coroutine):
            return self._wrap_value(self._loop.run_until_complete(value))
        if inspect.ismethod(value):
            return lambda *args, **kwargs: self._wrap_value(
                value(*args, **{name: _unwrap(each) for name, each in kwargs.items()})
            )
        return (
            BlockingAdapter(value, self._loop)
            if type(value).__module__.startswith(WRAPPED_MODULES)
            else value
        )


def _unwrap(value: Any) -> Any:
    """Return the object behind an adapter. From Python 3.12, a proxy satisfies no protocol."""
    return value._inner if isinstance(value, BlockingAdapter) else value
