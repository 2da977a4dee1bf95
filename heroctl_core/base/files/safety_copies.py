"""The name and the retention of the copies that a restore keeps of the state that it replaces."""

from __future__ import annotations

import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

SAFETY_COPY_PREFIX: Final = "before-restore-"  # The file name prefix of safety copies.
KEPT_COPIES: Final = 3
KEPT_S: Final = 7 * 24 * 3600


def select_expired_safety_copies(paths: Iterable[Path]) -> list[Path]:
    """Return the safety copies of earlier states that are old enough to delete.

    The newest three copies are kept, as are all copies from the last week.
    """
    copies = sorted(paths, key=lambda path: path.stat().st_mtime, reverse=True)
    oldest_s = time.time() - KEPT_S
    return [path for path in copies[KEPT_COPIES:] if path.stat().st_mtime < oldest_s]
