"""Dataclasses and regular expressions that are compiled on first use.

Bytecode is cached, but these are compiled again by every process, which would take a quarter of the
time that a command or a node needs to start. Most of them are never used by a given process.
"""

from __future__ import annotations

import dataclasses
import re
import sys
from collections.abc import Callable
from copy import copy
from types import MemberDescriptorType
from typing import TYPE_CHECKING, Any, Final, TypeVar, dataclass_transform

T = TypeVar("T")
_ALWAYS_GENERATED: Final = (
    "__init__",
    "__match_args__",
    "__dataclass_fields__",
    "__dataclass_params__",
)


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
def dataclass(**options: bool) -> Callable[[type[T]], type[T]]:
    """Act like `dataclasses.dataclass`, but generate each attribute when it is first looked up.

    Only classes with slots are deferred. Their methods cannot call `super()` without arguments.
    """
    if not options.get("slots") or options.get("order") or options.get("weakref_slot"):
        return dataclasses.dataclass(**options)
    is_frozen = options.get("frozen", False)
    has_eq = options.get("eq", True)
    is_hashable = options.get("unsafe_hash", has_eq and is_frozen)
    optional = {"__repr__": options.get("repr", True), "__eq__": has_eq, "__hash__": is_hashable}
    generated = [*_ALWAYS_GENERATED, *(name for name, is_wanted in optional.items() if is_wanted)]

    def decorate(cls: type[T]) -> type[T]:
        result, defaults = _add_slots(cls)
        for name in generated:
            if vars(cls).get(name) is None:
                setattr(result, name, _DeferredAttribute(result, name, defaults, options))
        if has_eq and not is_hashable and "__hash__" not in vars(cls):
            result.__hash__ = None
        if sys.version_info >= (3, 13):
            result.__replace__ = dataclasses.replace
        if is_frozen:
            _freeze(result)
        return result  # type: ignore[no-any-return]

    return decorate


def _add_slots(cls: Any) -> tuple[Any, dict[str, object]]:
    """Return a copy of `cls` with slots, and the default or `Field` of each of its own fields."""
    defaults = {
        name: getattr(cls, name, dataclasses.MISSING)
        for name, annotation in cls.__annotations__.items()
        if "ClassVar" not in str(annotation)
    }
    inherited = {name for name, value in defaults.items() if type(value) is MemberDescriptorType}
    defaults |= dict.fromkeys(inherited, dataclasses.MISSING)
    inherited.update(*(vars(base).get("__slots__", ()) for base in cls.__mro__[1:-1]))
    namespace = {**vars(cls), "__qualname__": cls.__qualname__}
    for name in (*defaults, "__dict__", "__weakref__"):
        namespace.pop(name, None)
    namespace["__slots__"] = tuple(name for name in defaults if name not in inherited)
    return type(cls)(cls.__name__, cls.__bases__, namespace), defaults


class _DeferredAttribute:
    """A descriptor that replaces itself with the attribute that `dataclasses` generates."""

    __slots__ = ("_cls", "_defaults", "_name", "_options")

    def __init__(
        self, cls: Any, name: str, defaults: dict[str, object], options: dict[str, bool]
    ) -> None:
        self._cls = cls
        self._name = name
        self._defaults = defaults
        self._options = options

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        value = self._generate()
        setattr(self._cls, self._name, value)
        return value.__get__(instance, owner) if callable(value) else value

    def _generate(self) -> Any:
        """Take the attribute from a standard dataclass that has the same fields."""
        cls = self._cls
        options = self._options
        fields, annotations = self._declare_fields()
        if self._name == "__match_args__":  # Every command needs it, and it needs no other class.
            return tuple(name for name, field in fields.items() if field.init and not field.kw_only)
        if self._name != "__dataclass_params__":  # Generate only what is needed now.
            is_init = self._name == "__init__"
            options = {
                "init": is_init,
                "repr": self._name == "__repr__",
                "eq": self._name == "__eq__",
                "unsafe_hash": self._name == "__hash__",
                "frozen": is_init and options.get("frozen", False),
                # With slots, `__init__` also sets the fields that are not its parameters.
                "slots": not all(field.init for field in fields.values()),
            }
        # Without a docstring, `dataclass` would spend time on building one.
        namespace = {**fields, "__annotations__": annotations, "__doc__": "-"}
        for name in ("__module__", "__qualname__", "__post_init__"):
            if hasattr(cls, name):
                namespace[name] = getattr(cls, name)
        twin = vars(dataclasses.dataclass(**options)(type(cls.__name__, (), namespace)))
        if isinstance(vars(cls)["__dataclass_fields__"], _DeferredAttribute):
            cls.__dataclass_fields__ = twin["__dataclass_fields__"]
        return twin[self._name]

    def _declare_fields(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return a new `Field` and the annotation of each field, including the inherited ones."""
        fields: dict[str, Any] = {}
        annotations = {}
        for base in filter(dataclasses.is_dataclass, reversed(self._cls.__mro__[1:-1])):
            for inherited in dataclasses.fields(base):
                fields[inherited.name] = copy(inherited)
                annotations[inherited.name] = inherited.type
        for name, default in self._defaults.items():
            is_field = isinstance(default, dataclasses.Field)
            fields[name] = copy(default) if is_field else dataclasses.field(default=default)
            if fields[name].kw_only is dataclasses.MISSING:
                fields[name].kw_only = self._options.get("kw_only", False)
            annotations[name] = self._cls.__annotations__[name]
        return fields, annotations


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
    cls.__getstate__ = _get_state  # Otherwise `copy` and `pickle` would assign to the fields.
    cls.__setstate__ = _set_state


def _get_state(instance: Any) -> list[object]:
    return [getattr(instance, field.name) for field in dataclasses.fields(instance)]


def _set_state(instance: Any, state: list[object]) -> None:
    for field, value in zip(dataclasses.fields(instance), state, strict=False):
        object.__setattr__(instance, field.name, value)
