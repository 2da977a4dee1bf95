"""Count how long the retention policy has applied to regular backups. This module does no I/O.

A mistyped policy or a clock that jumped can make most snapshots expire together. Neither is likely
once the same policy has applied to a whole retention period of verified snapshots. Time counts only
as far as the schedule explains it, so a clock jump cannot shorten this wait.

After a pause or a clock jump, the wait needs no operator: when it ends, the earlier snapshots have
expired by any clock. It is reported only if another pause interrupts it, since it may never end.
"""

from __future__ import annotations

from dataclasses import astuple, replace
from typing import Final

from ...base.clock import DAY_MS, is_future_dated
from ...config.retention_policy import RetentionPolicy
from ...services.backup_records.record_types import PolicyAge

_LATE_RUN_MS: Final = 2 * 3_600_000  # Jitter and daylight saving time stretch an interval.
# A longer pause, as a share of the retention period, restarts the count. A shorter one cannot make
# most snapshots expire, so a cluster that is off every weekend still completes its period.
_PAUSE_SHARE_MAX: Final = 1 / 3


def advance_policy_age(
    last: PolicyAge | None,
    policy: RetentionPolicy,
    now_ms: int,
    interval_ms: int,
    *,
    has_warning: bool,
) -> PolicyAge:
    """Return the age of `policy` at `now_ms`, if snapshots are due every `interval_ms`.

    `has_warning` says whether the last retention pass reported a problem.
    """
    restarted = PolicyAge(str(astuple(policy)), now_ms, 0)
    if last is None or last.policy != restarted.policy or is_future_dated(last.time_ms, now_ms):
        return restarted
    elapsed_ms = now_ms - last.time_ms
    counted_ms = min(elapsed_ms, interval_ms + _LATE_RUN_MS)
    if elapsed_ms - counted_ms > policy.days * DAY_MS * _PAUSE_SHARE_MAX:
        was_waiting = last.follows_pause and last.age_ms < policy.days * DAY_MS
        return replace(restarted, follows_pause=not (has_warning or was_waiting))
    return replace(last, time_ms=now_ms, age_ms=last.age_ms + counted_ms)
