"""Inspect the parameters of a user's function, also through its decorators."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import MethodType
from typing import Any, Final

_MAX_DECORATORS: Final = 100  # A proxy can answer `__wrapped__` without end.


def accepts_argument_count(
    function: Callable[..., object], count: int, *, is_unwrapped: bool = False
) -> bool:
    """Check whether `function` may be callable with `count` positional arguments."""
    try:
        _read_signature(function, is_unwrapped=is_unwrapped).bind(*[None] * count)
    except TypeError:
        return False
    except ValueError:
        pass  # Some built-in functions have no signature.
    return True


def iter_signatures(function: Callable[..., object]) -> Iterator[inspect.Signature]:
    """Yield the signatures of `function` and of each function that it wraps, outermost first."""
    for _ in range(_MAX_DECORATORS):
        with suppress(ValueError):  # Some built-in functions have no signature.
            yield _read_signature(function, is_unwrapped=False)
        function = _unwrap_once(function)
        if not callable(function):
            return


def _read_signature(function: Callable[..., object], *, is_unwrapped: bool) -> inspect.Signature:
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # An annotation may use a name that is imported only for type checkers.
        options["annotation_format"] = Format.FORWARDREF
    return inspect.signature(function, follow_wrapped=is_unwrapped, **options)


def _unwrap_once(function: Any) -> Any:
    """Return the function that `function` wraps, with the same bound arguments, or None."""
    if isinstance(function, partial):
        inner = _unwrap_once(function.func)
        return partial(inner, *function.args, **function.keywords) if callable(inner) else None
    if inspect.ismethod(function):
        inner = _unwrap_once(function.__func__)
        return MethodType(inner, function.__self__) if callable(inner) else None
    if hasattr(function, "__wrapped__"):
        return function.__wrapped__
    if hasattr(function, "apply_async"):  # A Celery task that is written as a class calls `run`.
        return getattr(function, "run", None)
    return _unwrap_once(function.__call__) if inspect.ismethod(function.__call__) else None
