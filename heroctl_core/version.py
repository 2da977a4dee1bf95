"""The version of this distribution: `hatch_build.py` gives each build one of its own."""

from __future__ import annotations

from typing import Final

# The newest release. What is built from a later commit sorts behind it and names that commit.
RELEASE: Final[str] = "0.5.0"

__version__: str
try:
    from ._built import __version__  # type: ignore[import-not-found,no-redef,unused-ignore]
except ImportError:  # a checkout, whose commit git knows
    __version__ = f"{RELEASE}+checkout"
