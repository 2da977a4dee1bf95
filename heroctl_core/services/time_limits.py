"""Views of a node and its services that give each call a deadline."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from types import MethodType
from typing import Any, Final, Self, TypeVar, cast

from ..base.blocks import keep_failure
from ..base.service import Service
from ..base.threads.deadlines import deadline_scope

T = TypeVar("T")

# These transfer archives or change the node itself, and must not stop halfway. The last two bring
# their own timeout.
_UNLIMITED: Final = frozenset({"snapshot", "close", "reload", "within", "_acquire"})
# These wait as long as their arguments say, or return an object that makes calls later. They run
# with the view as `self`, so that each of those calls gets its own deadline.
_COMPOSITE: Final = frozenset({"lock", "semaphore", "elect", "groups", "run_and_wait"})


def limit_calls(target: T, timeout_s: float) -> T:
    """Return a view of a node or a service whose calls each take at most `timeout_s`."""
    return cast("T", _TimeLimitedView(target, timeout_s))


def _limit_call(method: MethodType, timeout_s: float) -> Callable[..., object]:
    @wraps(method)
    def call(*args: object, **kwargs: object) -> object:
        try:
            with deadline_scope(timeout_s):
                return method(*args, **kwargs)
        finally:
            del args, kwargs  # An error reporter would record them, and one may be a secret.

    return call


class _TimeLimitedView:
    """A proxy without state of its own, so that it follows a reload or a restore of its node."""

    def __init__(self, target: Any, timeout_s: float) -> None:
        self._target = target
        self._timeout_s = timeout_s

    def __getattr__(self, name: str) -> Any:
        if name in _COMPOSITE:
            return getattr(type(self._target), name).__get__(self)
        value = getattr(self._target, name)
        if name in _UNLIMITED:
            return value
        if name == "extensions":
            return {key: limit_calls(table, self._timeout_s) for key, table in value.items()}
        if isinstance(value, Service):
            return limit_calls(value, self._timeout_s)
        if isinstance(value, MethodType):
            return _limit_call(value, self._timeout_s)
        return value

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """The class of the target, so that `isinstance` accepts the view in its place."""
        return type(self._target)

    def __dir__(self) -> list[str]:
        return dir(self._target)

    def __repr__(self) -> str:
        return repr(self._target)

    def __enter__(self) -> Self:
        self._target._blocks.enter(is_in_use=self._target._has_running_work())
        return self

    def __exit__(self, _kind: object, error: object, _trace: object) -> None:
        if self._target._blocks.exit():
            with keep_failure(error):
                self._target.close()
