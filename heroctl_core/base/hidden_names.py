"""Keep released names working, but out of `dir()`, editor completion and the reference."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

from .deprecation import DeprecatedAlias

# Define a name under `if UNLISTED:` if a manual has described it, so that programs which use it
# still pass mypy and pyright. Those do not evaluate this condition. jedi does, and finds it false.
UNLISTED = not TYPE_CHECKING


class HiddenAlias:
    """Forward a released name to the same name with an underscore. No static tool sees it."""

    def __init__(self, name: str) -> None:
        self._private_name = f"_{name}"

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:  # An instance attribute does not exist on the class.
            return getattr(owner, self._private_name, self)
        return getattr(instance, self._private_name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._private_name, value)

    def __delete__(self, instance: object) -> None:
        delattr(instance, self._private_name)


class HidesNames:
    """A base class whose instances omit deprecated aliases and `_hidden_names` from `dir()`.

    A hidden name that the class does not define becomes an alias of `_name`. `dir()` of the class,
    and `object.__dir__` of an instance, still list everything.
    """

    _hidden_names: ClassVar[str] = ""  # Separated by spaces. Those of the base classes count too.

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name in vars(cls).get("_hidden_names", "").split():
            if not hasattr(cls, name):
                setattr(cls, name, HiddenAlias(name))

    def __dir__(self) -> list[str]:
        hidden = list_hidden_names(type(self))
        return [name for name in super().__dir__() if name not in hidden]


def list_hidden_names(kind: type) -> set[str]:
    """Return the names that instances of `kind` have, but do not show."""
    hidden: set[str] = set()
    for members in map(vars, kind.__mro__):
        hidden.update(members.get("_hidden_names", "").split())
        hidden.update(name for name in members if isinstance(members[name], DeprecatedAlias))
    return hidden
