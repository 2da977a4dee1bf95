"""Retention never breaks point-in-time recovery within the recovery window."""

from __future__ import annotations

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.backup.naming.names import (
    build_archive_name,
    build_segment_name,
    parse_archive_name,
    parse_segment_name,
)
from heroctl_core.backup.naming.ownership import Owner
from heroctl_core.backup.pruning.retention import RetentionFacts, plan_retention
from heroctl_core.backup.pruning.segment_retention import plan_segment_deletion
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.services.backup_records.backup_records import Run, RunState
from heroctl_core.snapshot.change_segment import SegmentHeader

OURS = "a1" * 16
HOUR_MS = 3_600_000
START_MS = 1_797_390_000_000
CUT_H = 6  # Hours between segments.


def make_snapshot_name(hour: int) -> str:
    return build_archive_name(
        "shop", OURS, 1, 1000 + hour, START_MS + hour * HOUR_MS, f"{hour:064x}"
    )


def make_segment(hour: int) -> ListedObject:
    """Return the segment that ends at `hour`. The revision grows by one per hour."""
    head = SegmentHeader(OURS, ((1, "ab" * 8),), 1, 1000 + hour - CUT_H, 1000 + hour)
    return ListedObject(build_segment_name(head, f"{hour:064x}"), 1000, START_MS + hour * HOUR_MS)


@given(
    every_h=st.sampled_from([12, 24, 48, 7 * 24, 10 * 24]),
    policy=st.builds(
        RetentionPolicy, st.integers(1, 20), st.integers(1, 3), changes_days=st.integers(1, 10)
    ),
    days=st.integers(1, 60),
    failed=st.sets(st.integers(0, 60), max_size=10),
)
def test_recovery_window_stays_restorable(
    every_h: int, policy: RetentionPolicy, days: int, failed: set[int]
) -> None:
    """This holds with rare, short-lived or unverified snapshots, and storage stays bounded."""
    snapshots = set[str]()
    verified = set[str]()
    segments = dict[str, ListedObject]()
    for hour in range(0, days * 24, CUT_H):
        now_ms = START_MS + hour * HOUR_MS
        if hour:
            segments[make_segment(hour).name] = make_segment(hour)
        if hour % every_h:
            continue
        name = make_snapshot_name(hour)
        snapshots.add(name)
        if hour // every_h in failed and hour:
            continue
        verified.add(name)
        run = Run(now_ms, now_ms, "n1", "m1", state=RunState.DONE, archive=name)
        facts = RetentionFacts(Owner("shop", OURS), verified=verified, last_run=run)
        plan = plan_retention(snapshots, policy, now_ms, facts)
        since_ms = now_ms - policy.changes_days * DAY_MS
        if not plan.doubt:  # Otherwise, an operator must confirm.
            snapshots -= {*plan.deletes}
        listed = sorted(segments.values(), key=lambda each: each.name)
        gone = plan_segment_deletion(listed, plan.base, since_ms, OURS).deletes if plan.base else ()
        segments = {name: listed for name, listed in segments.items() if name not in gone}

        oldest_ms = max(since_ms, START_MS)
        good = [says for item in snapshots & verified if (says := parse_archive_name(item))]
        base = max(
            (says for says in good if says.created_ms <= oldest_ms), key=lambda says: says.revision
        )
        held = sorted(
            (says.after, says.revision)
            for item in segments
            if (says := parse_segment_name(item)) and says.revision > base.revision
        )
        assert all(before[1] == after[0] for before, after in pairwise(held))
        if hour > (base.revision - 1000):
            assert held[0][0] <= base.revision and held[-1][1] == 1000 + hour
        if not failed:
            bound_h = policy.changes_days * 24 + 2 * every_h
            assert len(segments) * CUT_H <= bound_h + CUT_H or plan.no_base_reason
