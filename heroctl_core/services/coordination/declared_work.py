"""Track the tasks, elections and controllers of this process, so that newer code replaces older.

When a notebook's cell runs again, it declares its task again, often through a new client. The first
declaration still holds the task's lock, so the old function would keep running.

A run in progress finishes first. If several results of `connect` declare one task with different
functions, the newest open client runs it.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import FunctionType
from typing import Final
from weakref import WeakValueDictionary

from ...base.threads.forks import detect_fork

log = logging.getLogger("heroctl.tasks")


@dataclass(frozen=True, slots=True, eq=False)
class Declaration:
    """One call of `task`, `elect` or `control`, with the user's function."""

    function: object
    is_active: Callable[[], bool]
    end: Callable[[], None]


@dataclass(frozen=True, slots=True)
class AdaptedFunction:
    """A function of one argument that runs the user's `function`, for example on an event loop."""

    function: object
    run: Callable[..., object]

    def __call__(self, argument: object) -> None:
        self.run(argument)


class Declarations:
    """This process's declarations of one name in one cluster, oldest first."""

    def __init__(self, label: str) -> None:
        self._label = label
        self._items: list[Declaration] = []

    def end_redefined(self, function: object) -> None:
        """End the declarations whose functions `function` redefines."""
        for item in self._items.copy():
            if item.is_active() and is_redefinition(item.function, function):
                log.warning("%s was defined again, so its old function is replaced", self._label)
                item.end()

    def add(self, declaration: Declaration) -> None:
        """Record the newest declaration, and forget those that have ended."""
        self._items.append(declaration)
        for item in self._items.copy():
            if not item.is_active():
                with suppress(ValueError):  # Another thread has removed it.
                    self._items.remove(item)

    def has_successor(self, declaration: Declaration) -> bool:
        """Check whether a newer declaration is active."""
        active = [item for item in self._items.copy() if item.is_active()]
        return bool(active) and active[-1] is not declaration


_BY_NAME: Final[WeakValueDictionary[Hashable, Declarations]] = WeakValueDictionary()


def find_declarations(cluster: Hashable, label: str) -> Declarations:
    """Return the declarations of a name such as `task mails`. The caller must keep the result."""
    return _BY_NAME.setdefault((detect_fork(), cluster, label), Declarations(label))


def is_redefinition(old: object, new: object) -> bool:
    """Check whether `new` was made by compiling and running the definition of `old` again.

    Two closures of one definition, and two definitions in one file, are separate functions that a
    program has declared on purpose or by mistake.
    """
    old = _unwrap(old)
    new = _unwrap(new)
    if not isinstance(old, FunctionType) or not isinstance(new, FunctionType):
        return False
    if old.__globals__ is not new.__globals__ or old.__qualname__ != new.__qualname__:
        return False
    if old.__code__.co_filename != new.__code__.co_filename:  # Each cell has its own file name.
        return True
    is_same_line = old.__code__.co_firstlineno == new.__code__.co_firstlineno
    return is_same_line and old.__code__ is not new.__code__


def _unwrap(function: object) -> object:
    if isinstance(function, AdaptedFunction):
        function = function.function
    if isinstance(function, partial):
        function = function.func
    if inspect.ismethod(function):
        function = function.__func__
    return inspect.unwrap(function) if callable(function) else function
