"""Run or refuse the coroutine that a user's callback returns, so that it never counts as done."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable

from ..errors import UsageError
from .blocking_handles import BlockingHandle


def run_to_completion(label: str, result: object) -> object:
    """Return `result`, or its value if it is awaitable, which then runs on a separate event loop.

    A decorator can hide what kind of function it wraps, so only the result is reliable.

    Raises:
        UsageError: The function returned a generator, so its body has not run.
    """
    _refuse_generator(label, result)
    if not inspect.isawaitable(result) or isinstance(result, BlockingHandle):
        return result
    import asyncio  # This import is slow.

    if asyncio.isfuture(result):  # A future already runs, on its own event loop.
        return result
    if not _has_running_loop():
        return asyncio.run(_await_as_coroutine(result))
    from concurrent.futures import ThreadPoolExecutor

    # A coroutine has made a blocking call, such as `snapshot.save`, and its loop is waiting for it.
    with ThreadPoolExecutor(1, "heroctl-hook") as thread:
        return thread.submit(asyncio.run, _await_as_coroutine(result)).result()


def refuse_coroutine(label: str, result: object) -> None:
    """Raise UsageError if a callback that must not block has returned a coroutine or generator."""
    _refuse_generator(label, result)
    if inspect.iscoroutine(result):
        result.close()
        raise UsageError(
            f"{label} returned a coroutine, which was not run",
            hint="start it with asyncio.run_coroutine_threadsafe(coroutine, loop)",
        )


def evaluate_filter_result(label: str, result: object) -> bool:
    """Return whether a filter's result is true. Raise UsageError if the filter has not run."""
    _refuse_generator(label, result)
    if inspect.iscoroutine(result):
        result.close()
        raise UsageError(f"{label} must not be an async function", hint="pass a plain function")
    return bool(result)


def _refuse_generator(label: str, result: object) -> None:
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise UsageError(f"{label}: the function returned a generator instead of running")


def _has_running_loop() -> bool:
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


async def _await_as_coroutine(awaitable: Awaitable[object]) -> object:
    return await awaitable
