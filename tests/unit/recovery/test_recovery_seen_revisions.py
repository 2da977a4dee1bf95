"""The record of what a restore has listed stays small, however many generations are stored."""

from __future__ import annotations

from heroctl_core import limits
from heroctl_core.catalogue.records.declarations import MISSED_WRITES
from heroctl_core.catalogue.records.record_types import MissedWrites
from heroctl_core.recovery.planning.initial_records import limit_seen_revisions


def test_record_fits_after_a_thousand_deploys_and_reports_no_listed_write() -> None:
    stored = {str(generation): generation * 10**10 for generation in range(1, 1001)}
    restored = stored["800"]
    seen = limit_seen_revisions(stored, restored)
    record = MissedWrites("shop", "ab" * 6, 2, restored, 10**15, seen, is_continuous=True)
    assert len(MISSED_WRITES.encode(record)) < limits.BACKUP_RECORD_BYTES
    assert not any(record.is_missed(int(name), revision) for name, revision in stored.items())
