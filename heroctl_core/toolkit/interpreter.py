"""Pause the garbage collector, which speeds up imports and short programs."""

from ..interpreter import suspend_gc

__all__ = ["suspend_gc"]
