"""The names of files that several packages recognize."""

from __future__ import annotations

from typing import Final

PARTIAL_SUFFIX: Final = ".partial"
LOCK_NAME: Final = "lock"
