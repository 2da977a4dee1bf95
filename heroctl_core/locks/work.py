"""Check and call the functions that users pass to the blocking `elect` and `task`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from ..base.blocking_handles import ASYNC_CLIENT_HINT
from ..base.coroutines import run_to_completion
from ..base.quoting import quote
from ..errors import UsageError


def adapt_blocking_work(label: str, work: Callable[..., object]) -> Callable[[Any], None]:
    """Return a function that runs `work` to its end, passing it one argument if it takes one.

    Raises:
        UsageError: Calling `work` would fail or would not run its body.
    """
    is_lazy = inspect.isgeneratorfunction(work) or inspect.isasyncgenfunction(work)
    if not callable(work) or inspect.iscoroutinefunction(work) or is_lazy:
        raise UsageError(
            f"{label}: {quote(work)} is not a synchronous function",
            hint=f"{ASYNC_CLIENT_HINT}; or pass lambda x: asyncio.run(work(x))",
        )
    call = adapt_arguments(label, work)

    def run_work_to_completion(argument: object) -> None:
        run_to_completion(label, call(argument))

    return run_work_to_completion


def adapt_arguments(label: str, work: Callable[..., Any]) -> Callable[[Any], Any]:
    """Wrap the user's function `work` so that it can always be called with one argument.

    The argument is dropped if `work` takes none.

    Raises:
        UsageError: `work` needs more than one argument.
    """
    # A decorator that takes `*args` leaves the decision to the function that it wraps.
    for is_unwrapped in (False, True):
        takes_none = _accepts_argument_count(work, 0) and _accepts_argument_count(
            work, 0, is_unwrapped=is_unwrapped
        )
        if takes_none and not _accepts_argument_count(work, 1, is_unwrapped=is_unwrapped):
            return lambda _: work()
    if not _accepts_argument_count(work, 1):
        raise UsageError(f"{label}: {quote(work)} must take one argument or none")
    return work


def _accepts_argument_count(
    function: Callable[..., object], count: int, *, is_unwrapped: bool = False
) -> bool:
    try:
        inspect.signature(function, follow_wrapped=is_unwrapped).bind(*[None] * count)
    except TypeError:
        return False
    except ValueError:
        pass  # Some built-in functions have no signature.
    return True
