"""Read-only values, so that one reader of a cache cannot change what the others see.

The containers are subclasses of dict and list, so they compare, print and encode like plain ones.
Copying or pickling one gives a plain container.
"""

from __future__ import annotations

from typing import Any, NoReturn


def _raise_read_only_error(*_: object, **__: object) -> NoReturn:
    raise TypeError("the values of a local cache are read-only; change a copy.deepcopy() instead")


class _ReadOnlyDict(dict[Any, Any]):
    __slots__ = ()
    __setitem__ = __delitem__ = __ior__ = _raise_read_only_error
    clear = pop = popitem = setdefault = update = _raise_read_only_error

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (self.copy(),)


class _ReadOnlyList(list[Any]):
    __slots__ = ()
    __setitem__ = __delitem__ = __iadd__ = __imul__ = _raise_read_only_error
    append = clear = extend = insert = pop = remove = reverse = sort = _raise_read_only_error

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (self.copy(),)


def register_yaml_representers() -> None:
    """Make PyYAML, which selects by exact type, write the read-only containers as plain ones."""
    from ..config.yaml_text import represent_as_builtin

    represent_as_builtin({_ReadOnlyDict: dict, _ReadOnlyList: list})


def freeze(value: Any) -> Any:
    """Return a deep, read-only copy of a row's value, which watchers may share."""
    kind = type(value)
    if kind is str or kind is int or value is None:
        return value
    if kind is dict:
        return _ReadOnlyDict({key: freeze(item) for key, item in value.items()})
    if kind is list:
        return _ReadOnlyList(map(freeze, value))
    if kind is tuple:
        return tuple(map(freeze, value))
    if not hasattr(kind, "__dataclass_fields__") or not kind.__module__.startswith("heroctl_core."):
        return value  # The classes of an extension's rows may have any layout.
    frozen = object.__new__(kind)  # The constructor takes three times as long.
    for name in kind.__slots__:
        object.__setattr__(frozen, name, freeze(getattr(value, name)))
    return frozen
