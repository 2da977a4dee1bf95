"""Tests for judging which acknowledged writes a restored state must contain."""

from __future__ import annotations

from tests.harness.stress.write_record import Write, find_lost_writes, find_wrong_jobs

WRITES = [
    Write("a", 1, 5, 10.0),
    Write("b", 2, 7, 10.1),
    Write("a", None, 8, 10.2),
    Write("b", 4, 9, 10.3),
    Write("c", 5, None, 10.4),  # Its outcome is unknown.
]


def test_acknowledged_writes_after_the_revision_count_as_lost() -> None:
    assert [write.revision for write in find_lost_writes(WRITES, 7)] == [8, 9]
    assert find_lost_writes(WRITES, 9) == []


def test_newest_write_up_to_the_revision_decides() -> None:
    assert (
        find_wrong_jobs(WRITES, 7, {"a": 1, "b": 2})
        == find_wrong_jobs(WRITES, 7, {"a": 1, "b": 2, "c": 5})
        == []
    )
    assert find_wrong_jobs(WRITES, 9, {"a": 1, "b": 2, "c": 3}) == [
        *("a is 1, not None", "b is 2, not 4", "c is 3, not None or 5")
    ]
