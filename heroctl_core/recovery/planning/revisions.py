"""Choose the revision at which a restored cluster continues.

Fencing tokens and compare-and-swap writes need revisions that never repeat, but the last revision
of a lost cluster is unknown. The elapsed time in milliseconds is an upper bound for it, provided
that the cluster averaged under one write per millisecond. Revisions chosen this way have at most
twelve digits until 2057, which the sort order of change segment names relies on.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

ORIGIN_MS: Final = 1_767_225_600_000  # 2026-01-01T00:00:00Z


def choose_unused_revision(now_ms: int, known: Iterable[tuple[int, int]]) -> int:
    """Return a starting revision that the cluster cannot have used before the restore.

    `known` holds (revision, time) pairs of known states, each of which is assumed to have advanced
    by at most one revision per millisecond since. Times are milliseconds since 1970.
    """
    highest = max(0, now_ms - ORIGIN_MS)
    for revision, time_ms in known:
        age_ms = max(0, now_ms - max(time_ms, ORIGIN_MS))
        highest = max(highest, revision + age_ms)
    return highest + 1
