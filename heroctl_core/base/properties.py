"""Properties that cache their value for several threads, or keep it in another object."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

__all__ = ["ForwardedAttribute", "atomic_cached_property"]

if TYPE_CHECKING:  # Static tools know only the standard decorators, and jedi only this one.
    from builtins import property as atomic_cached_property
else:

    class atomic_cached_property(cached_property):  # noqa: N801
        """A cached property that gives every thread the value that was stored first.

        Since Python 3.12, threads that race for a `cached_property` each get their own value.
        This class takes no lock, because a forked child could inherit it while it is held. The
        getter may therefore run more than once, and must not start anything that needs closing.
        """

        def __get__(self, instance: object, owner: type | None = None) -> object:
            if instance is None:
                return self
            return vars(instance).setdefault(self.attrname, self.func(instance))


class ForwardedAttribute:
    """An attribute that is stored under the same name in the object at the attribute `holder`."""

    def __init__(self, holder: str) -> None:
        self._holder = holder

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> object:
        if instance is None:
            return self
        return getattr(getattr(instance, self._holder), self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(getattr(instance, self._holder), self._name, value)
