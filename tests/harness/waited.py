"""The client of asyncio for tests that are written once for every kind of control plane."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator
from typing import Any

OWN = ("heroctl_core.client.aio", "heroctl_core.cache.async_cache")


class Waited:
    """Whatever `inner` has, where each coroutine is run to its end on one loop."""

    def __init__(self, inner: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._inner, self._loop = inner, loop

    def __getattr__(self, name: str) -> Any:
        return self._shown(getattr(self._inner, name))

    def __getitem__(self, name: str) -> Any:
        return self._shown(self._inner[name])

    def __iter__(self) -> Iterator[Any]:
        changes = aiter(self._inner)
        while True:
            try:
                yield self._loop.run_until_complete(anext(changes))
            except StopAsyncIteration:
                return

    def __enter__(self) -> Waited:
        self._loop.run_until_complete(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.run_until_complete(self._inner.__aexit__(None, None, None))

    def _shown(self, found: Any) -> Any:
        if inspect.iscoroutine(found):
            return self._shown(self._loop.run_until_complete(found))
        if inspect.ismethod(found):
            return lambda *args, **named: self._shown(found(*args, **named))
        return Waited(found, self._loop) if type(found).__module__.startswith(OWN) else found
