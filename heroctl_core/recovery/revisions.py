"""Choose the revision at which a restored cluster continues.

Fencing tokens and `expect` need revisions that never repeat, but the last revision of a lost
cluster is unknown. The clock bounds it if the cluster averaged under one write per millisecond. The
clock also keeps revisions at twelve digits or fewer until 2057, which the order of segment names
relies on.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

ORIGIN_MS: Final = 1_767_225_600_000  # 2026-01-01T00:00:00Z


def choose_revision(now_ms: int, known: Iterable[tuple[int, int]]) -> int:
    """Return a revision above the clock and above anything that a known state can have reached.

    `known` holds pairs of a revision and its time. Times are milliseconds since 1970.
    """
    now = max(0, now_ms - ORIGIN_MS)
    reached = (revision + max(0, now - max(0, time_ms - ORIGIN_MS)) for revision, time_ms in known)
    return 1 + max([now, *reached])
