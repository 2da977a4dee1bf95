"""Seed a node with a history of backups, restore tests and metrics for console tests.

All timestamps are relative to the node's clock.
"""

from __future__ import annotations

import math
from datetime import UTC, datetime
from functools import partial
from typing import Final, TypeVar

from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.base.clock import rfc3339
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    RestoreTest,
    Run,
    RunState,
    Verdict,
)
from heroctl_core.services.backup_records.declarations import KEY_COPIES, RESTORE_TESTS

from ..in_memory.memory_node import KEY, MemoryNode

T = TypeVar("T")
DAY_MS: Final = 86_400_000
OK: Final = CopyState.OK
ID: Final = "00" * 16


def seed_backups(
    node: MemoryNode, days: int = 16, *, made_by: str = "memory", **newest: CopyState
) -> list[str]:
    """Record one backup per day and return the archive names, newest first.

    The newest backup is an hour old. Every copy at `near` and `far` is intact, except that `newest`
    overrides the copy states of the two newest backups.
    """
    names = []
    for ago in reversed(range(days)):
        made_ms = node.replicator.clock_ms() - ago * DAY_MS - 3_600_000
        states = {"near": OK, "far": OK, **(newest if ago < 2 else {})}
        copies = {
            name: Copy(state, made_ms, made_ms)
            if state is OK
            else Copy(state, made_ms, error=f"{name}: access denied")
            for name, state in {f"local@{made_by}": OK, **states}.items()
        }
        revision = 1000 - ago
        name = build_archive_name("memory", ID, 1, revision, made_ms, f"{ago:064x}")
        size = 4_800_000 - ago * 30_000
        archive = Archive(name, ID, 1, revision, made_ms, size, f"{ago:064x}", copies=copies)
        node.backups._change_archive(name, partial(_replace_record, archive))
        run = Run(made_ms, made_ms, made_by, "m1", state=RunState.DONE, archive=name)
        node.backups._put_run(run)
        names.append(name)
    node.backups._change(
        KEY_COPIES.prefix + KEY.key_id, lambda _: {"copied_at": rfc3339(made_ms), "by": "ana"}
    )
    return names[::-1]


def _replace_record(record: T, _: object) -> T:
    return record


def _subtract_months(time_ms: int, months: int) -> int:
    """Step back to the last day of each earlier month. Steps of 30 days can skip February."""
    for _ in range(months):
        time_ms -= datetime.fromtimestamp(time_ms / 1000, UTC).day * DAY_MS
    return time_ms


def seed_restore_tests(node: MemoryNode, *, newest: Verdict = Verdict.PASSED) -> None:
    """Record twelve monthly restore tests, each slightly slower than the previous one.

    `newest` is the verdict of the last test.
    """
    for number in range(12):
        at_ms = _subtract_months(node.replicator.clock_ms() - 3_600_000, 11 - number)
        verdict = newest if number == 11 else Verdict.PASSED
        duration_s = 24.0 + number
        test = RestoreTest(
            at_ms,
            at_ms + int(duration_s * 1000),
            verdict,
            archive="a",
            error=None if verdict is Verdict.PASSED else "1 of 287 secrets did not open",
            destination="far" if number % 2 else "near",
            seconds={"restore": duration_s},
        )
        node.backups._change(RESTORE_TESTS.prefix + test.name, partial(_replace_record, test))


def seed_metrics(node: MemoryNode) -> None:
    """Record seven days of hourly node metrics."""
    now_ms = node.replicator.clock_ms() // 3_600_000 * 3_600_000
    hours = [(now_ms - ago * 3_600_000, 168 - ago) for ago in reversed(range(168))]
    wave = [(at, 0.5 + 0.4 * math.sin(hour / 4)) for at, hour in hours]
    node.metrics.append_all(
        [
            ("heroctl_disk_free_bytes", {"node": "n1"}, [(at, 398e9 - h * 1e8) for at, h in hours]),
            ("heroctl_disk_size_bytes", {"node": "n1"}, [(at, 960e9) for at, _ in hours]),
            (
                "heroctl_raft_commit_p99_seconds",
                {"node": "n1"},
                [(at, round(0.01 * share, 4)) for at, share in wave],
            ),
            (
                "heroctl_backup_exposure_seconds",
                {"dest": "far"},
                [(at, round(13 * share)) for at, share in wave],
            ),
            ("heroctl_revision", {}, [(at, 360.0 * hour) for at, hour in hours]),
        ]
    )
