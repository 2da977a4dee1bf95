"""The markers that a test gets from its directory."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Final

# The tests in tests/ itself are static checks, which scripts/check runs.
_PROCESS_DIRECTORIES: Final = frozenset({".", "e2e", "smoke", "system"})


@cache
def list_directory_markers(module: Path) -> frozenset[str]:
    """Return the markers of every test in a module, whose path is absolute."""
    directory = module.parent.relative_to(Path(__file__).parents[1]).as_posix().partition("/")[0]
    if directory in _PROCESS_DIRECTORIES:
        return frozenset({"process"})
    return frozenset({"long"} if directory == "long" else ())
