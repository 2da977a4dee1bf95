"""Warn about members whose releases are too far apart to run together. This module is pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from ..raft.interface import Member

# Patch releases and development builds count as the release that they follow.
_RELEASE: Final = re.compile(r"(\d{1,9})\.(\d{1,9})\b")


def list_release_gap_warnings(members: Iterable[Member]) -> list[str]:
    """Return a warning if a member is more than one release behind another.

    A disconnected member does not count, because it may have been upgraded since it was last seen.
    """
    releases = {
        f"{member.name} ({member.version})": (int(match[1]), int(match[2]))
        for member in sorted(members, key=lambda member: member.name)
        if member.connected and (match := _RELEASE.match(member.version))
    }
    newest = max(releases, key=releases.__getitem__, default="")
    behind = [name for name in releases if _has_release_between(releases[name], releases[newest])]
    if not behind:
        return []
    warning = (
        "members are more than one release apart, which is not supported: "
        f"upgrade {', '.join(behind)} to the release of {newest}"
    )
    return [warning]


def _has_release_between(older: tuple[int, int], newer: tuple[int, int]) -> bool:
    major, minor = older
    # The numbers do not show which minor release was the last before a major one.
    return newer not in (older, (major, minor + 1), (major + 1, 0))
