"""The time that a process needs to stop. The manual tells platforms to allow this much."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

_MINIMUM_S: Final = 45.0
_AFTER_GRACE_S: Final = 25.0
_AFTER_TTL_S: Final = 10.0
HOOKS_STOP_S: Final = 25.0  # `SnapshotHooks` and `before_save` add this to the timeout.


def compute_stop_timeout_s(graces_s: Iterable[float], ttls_s: Iterable[float]) -> float:
    """Return the stop timeout for tasks with these grace periods and elections with these TTLs."""
    tasks_s = (grace_s + _AFTER_GRACE_S for grace_s in graces_s)
    elections_s = (ttl_s + _AFTER_TTL_S for ttl_s in ttls_s)
    return max([_MINIMUM_S, *tasks_s, *elections_s])
