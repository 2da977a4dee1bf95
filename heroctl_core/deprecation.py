"""Warnings for released names that have been replaced."""

from __future__ import annotations

import warnings


def warn_renamed(old: str, new: str) -> None:
    """Issue a DeprecationWarning that points at the code which called the alias `old`."""
    warnings.warn(f"{old} is deprecated; use {new} instead", DeprecationWarning, stacklevel=3)
