"""The version of this distribution. `hatch_build.py` gives each build a distinct version."""

from __future__ import annotations

from typing import Final

# The latest release. A build of a later commit sorts after it and includes the commit hash.
RELEASE: Final[str] = "0.13.0"

__version__: str
try:
    from ._built import __version__  # type: ignore[import-not-found,no-redef,unused-ignore]
except ImportError:  # This is a source checkout, not a build.
    __version__ = f"{RELEASE}+checkout"
