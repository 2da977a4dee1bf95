"""Warn about members whose releases are too far apart to run together. This module is pure."""

from __future__ import annotations

from collections.abc import Iterable

from ..raft.interface import Member
from ..values.releases import parse_release


def list_release_gap_warnings(members: Iterable[Member]) -> list[str]:
    """Return a warning if a member is more than one release behind another.

    A disconnected member does not count, because it may have been upgraded since it was last seen.
    """
    releases = {
        f"{member.name} ({member.version})": release
        for member in sorted(members, key=lambda member: member.name)
        if member.connected and (release := parse_release(member.version))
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
