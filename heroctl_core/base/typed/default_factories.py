"""Refuse to invent a different value at each read for a field that a stored value lacks."""

from __future__ import annotations

import dis
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final

EMPTY_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)
_SAMPLES: Final = 32  # This many equal results rule out even a random choice of two values.
_CLOCK_METHODS: Final = frozenset({"now", "utcnow", "today"})


class DefaultFactory:
    """The default factory of one field. It is examined once, when a stored value first needs it."""

    def __init__(self, owner: type, name: str, factory: Callable[..., Any]) -> None:
        self._field = f"{owner.__name__}.{name}"
        self._factory = factory
        self._is_repeatable: bool | None = None

    def check_is_repeatable(self, *arguments: object) -> None:
        """Raise ValueError unless the factory always returns the same value for `arguments`."""
        if self._is_repeatable is None:
            call = partial(self._factory, *arguments)
            self._is_repeatable = not _reads_clock(self._factory) and _has_equal_results(call)
        if not self._is_repeatable:
            raise ValueError(
                f"{self._field} is not stored, and its default_factory gives a new value each "
                "time; give it a constant default, or add it in a new version"
            )


def _has_equal_results(factory: Callable[[], Any]) -> bool:
    first = factory()
    others = (factory() for _ in range(_SAMPLES))
    return all(repr(each) == repr(first) or each == first for each in others)


def _reads_clock(factory: object) -> bool:
    """Check whether a factory refers to a clock, which may not advance between two samples."""
    pending = [factory]
    seen: dict[int, object] = {}
    while pending:
        each = pending.pop()
        if id(each) in seen:
            continue
        seen[id(each)] = each
        if each is time or not _CLOCK_METHODS.isdisjoint(_list_names(each)):
            return True
        if isinstance(each, BuiltinFunctionType) and each.__module__ == time.__name__:
            return True
        pending += _iterate_references(each)
    return False


def _list_names(value: object) -> tuple[str, ...]:
    """Return the name of a function, and the global names and attributes that it uses."""
    if isinstance(value, FunctionType):
        return value.__code__.co_names
    return (value.__name__,) if isinstance(value, BuiltinFunctionType) else ()


def _iterate_references(value: Any) -> Iterator[object]:
    """Yield what a function refers to, or the default factories of a class."""
    if isinstance(value, partial):
        yield value.func
    elif isinstance(value, MethodType):
        yield value.__func__
    elif isinstance(value, FunctionType):
        for instruction in dis.get_instructions(value):
            if instruction.opname == "LOAD_GLOBAL":  # `co_names` also has the names of attributes.
                yield value.__globals__.get(instruction.argval)
        for cell in value.__closure__ or ():
            with suppress(ValueError):  # The variable has no value yet.
                yield cell.cell_contents
    elif isinstance(value, type):
        declared = [*getattr(value, "__pydantic_fields__", {}).values()]
        declared += fields(value) if is_dataclass(value) else ()
        yield from (
            each.default_factory for each in declared if each.default_factory is not MISSING
        )
