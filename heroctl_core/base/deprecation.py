"""Warnings for released names that have been replaced."""

from __future__ import annotations

import warnings
from typing import Any


def warn_renamed(old: str, new: str) -> None:
    """Issue a DeprecationWarning that points at the code which called the alias `old`."""
    warnings.warn(f"{old} is deprecated; use {new} instead", DeprecationWarning, stacklevel=3)


class DeprecatedAlias:
    """A released attribute or method name that forwards to its replacement and warns.

    Declare it in the class body without an annotation, so that a dataclass does not treat it as a
    field: `old_name = DeprecatedAlias("new_name")`.
    """

    def __init__(self, new_name: str) -> None:
        self._new_name = new_name

    def __set_name__(self, owner: type, name: str) -> None:
        self._old_name = f"{owner.__name__}.{name}"

    def __get__(self, instance: object, owner: type) -> Any:
        # Introspection reads every attribute of a class, so only access to an instance warns.
        if instance is None:
            return getattr(owner, self._new_name)
        warn_renamed(self._old_name, self._new_name)
        return getattr(instance, self._new_name)
