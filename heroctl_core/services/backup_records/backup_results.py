"""The results of `backups.run`, `status` and `test`. This module does no I/O.

A node and a client build them from the API's documents, so that both return the same values.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ...base.clock import parse_optional_time, parse_rfc3339
from .backup_records import (
    LOCAL_PREFIX,
    CopyState,
    RestoreTest,
    RunState,
    Verdict,
    parse_restore_test,
)

if TYPE_CHECKING:
    from ...responses.backups import (
        BackupRunJson,
        BackupStatusJson,
        RedundancyJson,
        RestoreTestJson,
    )


@dataclass(frozen=True, slots=True)
class BackupResult:
    """A backup that every destination has stored.

    Attributes:
        name: The name of the run.
        archive: The name of the snapshot, which is the same at every destination.
        node: The name of the node that took it.
        size_bytes: The size of the snapshot.
        copies: The state of each copy, by destination. `local@NODE` is that node's disk.
        warning: A description of what the snapshot had to omit, or None.
    """

    name: str
    archive: str
    node: str
    size_bytes: int
    copies: Mapping[str, CopyState]
    warning: str | None


@dataclass(frozen=True, slots=True)
class SnapshotStatus:
    """A stored snapshot and its copies.

    Attributes:
        name: The name of the snapshot.
        created_ms: The creation time in Unix milliseconds, rounded down to a second.
        revision: The revision of the saved state.
        size_bytes: The size of the snapshot.
        copies: The state of each copy, by destination. `local@NODE` is that node's disk.
        shortfalls: The requirements of the 3-2-1 rule that the copies do not meet.
    """

    name: str
    created_ms: int
    revision: int
    size_bytes: int
    copies: Mapping[str, CopyState]
    shortfalls: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class BackupStatus:
    """What `heroctl backup status` shows. Times are Unix milliseconds, rounded down to a second.

    Attributes:
        failures: Why backups are off, on hold, overdue or failing, each with its remedy. It is
            empty only while they work.
        meets_3_2_1: Whether the newest snapshot has three copies on two media, one of them offsite.
        shortfalls: The requirements of that rule that are not met.
        recovery_point: How much a restore would lose, as a sentence.
        recovery_point_s: The age of the oldest change that a restore would lose. It is None if
            everything would be lost, or if the node cannot tell.
        lag_s: How far continuous backup is behind, by destination. It is empty if that is off.
        snapshots: The stored snapshots, newest first.
        last_run_ms: When the latest run started, or None if there is none.
        last_run_state: The state of that run.
        last_run_error: Why it failed, or what it had to omit.
        next_run_ms: When the next scheduled run starts, or None if backups are off on the node.
        last_test_ms: When the latest restore test started, or None if there is none.
        last_test_verdict: The result of that test.
        last_test_error: What went wrong in it.
        damage: Descriptions of what is damaged or lost, for each destination with such findings.
        warnings: Problems with the schedule, uploads and retention.
    """

    meets_3_2_1: bool
    shortfalls: tuple[str, ...]
    recovery_point: str
    recovery_point_s: int | None
    lag_s: Mapping[str, float]
    snapshots: tuple[SnapshotStatus, ...]
    last_run_ms: int | None
    last_run_state: RunState | None
    last_run_error: str | None
    next_run_ms: int | None
    last_test_ms: int | None
    last_test_verdict: Verdict | None
    last_test_error: str | None
    damage: Mapping[str, tuple[str, ...]]
    warnings: tuple[str, ...]
    failures: tuple[str, ...] = field(default=(), kw_only=True)


def parse_backup_result(run: BackupRunJson) -> BackupResult:
    """Convert the document of a run that has stored its copies."""
    return BackupResult(
        name=run["name"],
        archive=run["archive"] or "",
        node=run["node"],
        size_bytes=run["size_bytes"] or 0,
        copies={name: CopyState(copy["state"]) for name, copy in run["copies"].items()},
        warning=run.get("warning") or run["error"],
    )


def parse_backup_status(report: BackupStatusJson) -> BackupStatus:
    """Convert the response of GET /v1/backup/status, which must have `failures`."""
    point = report["recovery_point"]
    lag = report["exposure"]
    lags = lag["destinations"] if lag else {}
    run = report["last_run"]
    test = report["last_test"]
    return BackupStatus(
        meets_3_2_1=report["holds"],
        shortfalls=tuple(report["lacks"]),
        recovery_point=point["text"] if point else "unknown",
        recovery_point_s=point["seconds"] if point else None,
        lag_s={name: destination["lacks_s"] for name, destination in lags.items()},
        snapshots=tuple(map(_parse_snapshot_status, report["snapshots"])),
        last_run_ms=parse_rfc3339(run["started_at"]) if run else None,
        last_run_state=RunState(run["state"]) if run else None,
        last_run_error=run["error"] if run else None,
        next_run_ms=parse_optional_time(report["next_run"]),
        last_test_ms=parse_rfc3339(test["started_at"]) if test else None,
        last_test_verdict=Verdict(test["verdict"]) if test else None,
        last_test_error=test["error"] if test else None,
        damage={
            name: tuple(finding["text"] for finding in findings)
            for name, findings in report["damage"].items()
        },
        warnings=tuple(iter_status_warnings(report)),
        failures=tuple(f"{each['text']}; {each['action']}" for each in report["failures"]),
    )


def parse_test_result(test: RestoreTestJson) -> RestoreTest:
    """Convert the document of a manual restore test, whose times have only whole seconds."""
    started_ms = int(test["name"])
    ended_ms = max(started_ms, parse_rfc3339(test["ended_at"] or test["started_at"]))
    return parse_restore_test({**test, "started_ms": started_ms, "ended_ms": ended_ms})


def iter_status_warnings(report: BackupStatusJson) -> Iterator[str]:
    """Yield the failures of a backup status, and then the problems that stop no backup."""
    yield from (failure["text"] for failure in report["failures"])
    for destination, pruned in report["retention"].items():
        if pruned["warning"]:
            yield f"retention at {destination}: {pruned['warning']}"
    for newest in report["snapshots"][:1]:
        for destination, error in newest["errors"].items():
            if destination.startswith(LOCAL_PREFIX):
                yield f"the newest snapshot at {destination}: {error}"


def _parse_snapshot_status(snapshot: RedundancyJson) -> SnapshotStatus:
    return SnapshotStatus(
        name=snapshot["name"],
        created_ms=parse_rfc3339(snapshot["created_at"]),
        revision=snapshot["revision"],
        size_bytes=snapshot["size_bytes"],
        copies={name: CopyState(state) for name, state in snapshot["copies"].items()},
        shortfalls=tuple(snapshot["lacks"]),
    )
