"""Parse the version that a member reports."""

from __future__ import annotations

import re
from typing import Final

_RELEASE: Final = re.compile(r"(\d{1,9})\.(\d{1,9})\b")


def parse_release(version: str) -> tuple[int, int] | None:
    """Return the major and minor number of a version, or None if it is unknown.

    Patch releases and development builds count as the release that they follow.
    """
    match = _RELEASE.match(version)
    return None if match is None else (int(match[1]), int(match[2]))
