"""Dataclasses and regular expressions that are compiled on first use.

Bytecode is cached, but these are compiled again by every process, which would take a quarter of the
time that a command or a node needs to start. Most of them are never used by a given process.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable
from copy import copy
from typing import TYPE_CHECKING, Any, TypeVar, dataclass_transform

T = TypeVar("T")


class _LazyPattern:
    def __init__(self, pattern: Any, flags: int = 0) -> None:
        self._arguments = (pattern, flags)

    def __getattr__(self, name: str) -> Any:
        value = getattr(re.compile(*object.__getattribute__(self, "_arguments")), name)
        setattr(self, name, value)  # Later calls go straight to the compiled pattern.
        return value


if TYPE_CHECKING:
    LazyPattern = re.compile
else:
    LazyPattern = _LazyPattern


@dataclass_transform(field_specifiers=(dataclasses.field,))
def dataclass(
    *,
    frozen: bool = False,
    eq: bool = True,
    repr: bool = True,  # noqa: A002
    unsafe_hash: bool = False,
    slots: bool = False,
    kw_only: bool = False,
) -> Callable[[type[T]], type[T]]:
    """Act like `dataclasses.dataclass`, but generate each method when it is first looked up."""

    def decorate(cls: type[T]) -> type[T]:
        own = {name for name, value in vars(cls).items() if value is not None}
        has_frozen_base = frozen and dataclasses.is_dataclass(cls)
        result: Any = dataclasses.dataclass(
            init=False, repr=False, eq=False, frozen=has_frozen_base, slots=slots, kw_only=kw_only
        )(cls)
        is_hashable = unsafe_hash or (eq and frozen)
        wanted = {"__init__": True, "__repr__": repr, "__eq__": eq, "__hash__": is_hashable}
        for name, is_wanted in wanted.items():
            if is_wanted and name not in own:
                setattr(result, name, _DeferredMethod(result, name))
        if eq and not is_hashable and "__hash__" not in own:
            result.__hash__ = None
        if frozen and not has_frozen_base:
            _freeze(result)
        parameters = result.__dataclass_params__
        parameters.init = True
        parameters.repr = repr
        parameters.eq = eq
        parameters.unsafe_hash = unsafe_hash
        parameters.frozen = frozen
        return result  # type: ignore[no-any-return]

    return decorate


class _DeferredMethod:
    """A descriptor that replaces itself with the method that `dataclasses` generates."""

    __slots__ = ("_cls", "_name")

    def __init__(self, cls: Any, name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        method = vars(_build_twin(self._cls, self._name))[self._name]
        setattr(self._cls, self._name, method)
        return method.__get__(instance, owner)


def _build_twin(cls: Any, method: str) -> type:
    """Return an ordinary dataclass with the fields of `cls`, and with `method` generated."""
    fields = dataclasses.fields(cls)
    namespace: dict[str, Any] = {field.name: copy(field) for field in fields}
    namespace["__annotations__"] = {field.name: field.type for field in fields}
    for name in ("__module__", "__qualname__", "__doc__", "__post_init__"):
        if hasattr(cls, name):
            namespace[name] = getattr(cls, name)
    is_init = method == "__init__"
    return dataclasses.dataclass(
        init=is_init,
        repr=method == "__repr__",
        eq=method == "__eq__",
        unsafe_hash=method == "__hash__",
        frozen=is_init and cls.__dataclass_params__.frozen,
        # With slots, the class holds no defaults, so `__init__` must set even the excluded fields.
        slots=is_init and not all(field.init for field in fields),
    )(type(cls.__name__, (), namespace))


def _freeze(cls: Any) -> None:
    """Add the methods of a frozen dataclass, which need no generated code."""

    def check_is_writable(instance: object, name: str, action: str) -> None:
        if type(instance) is cls or name in cls.__dataclass_fields__:
            raise dataclasses.FrozenInstanceError(f"cannot {action} field {name!r}")

    def set_attribute(self: Any, name: str, value: object) -> None:
        check_is_writable(self, name, "assign to")
        super(cls, self).__setattr__(name, value)

    def delete_attribute(self: Any, name: str) -> None:
        check_is_writable(self, name, "delete")
        super(cls, self).__delattr__(name)

    cls.__setattr__ = set_attribute
    cls.__delattr__ = delete_attribute
    if "__slots__" in vars(cls):  # Otherwise `copy` and `pickle` would assign to the fields.
        for name, method in (("__getstate__", _get_state), ("__setstate__", _set_state)):
            if name not in vars(cls):
                setattr(cls, name, method)


def _get_state(instance: Any) -> list[object]:
    return [getattr(instance, field.name) for field in dataclasses.fields(instance)]


def _set_state(instance: Any, state: list[object]) -> None:
    for field, value in zip(dataclasses.fields(instance), state, strict=False):
        object.__setattr__(instance, field.name, value)
