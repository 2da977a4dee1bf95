"""Tests for the schedule, copy selection and verdict of restore tests."""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path

import pytest

from heroctl_core.backup.health.safety import read_judged_archives
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.naming.object_metadata import build_archive_record
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.schedule import Schedule
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import HeroctlError, NodeFault, StorageUnavailable, WrongKey
from heroctl_core.recovery.applying.target import RestoreTestResult
from heroctl_core.recovery.restore_tests.runner import (
    RestoreTestRunner,
    find_due_test_ms,
    select_newest_archive_at_destination,
)
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Check,
    Copy,
    CopyState,
    RestoreTest,
    Run,
    Verdict,
)
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.snapshot.archive import outline
from heroctl_core.state.outcome import Outcome
from tests.harness.clock import ManualClock
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.paths import VECTORS

DAY_MS = 24 * 3600 * 1000
FOURTH = 1_796_097_600_000  # 2026-12-01T04:00:00Z
MONTHLY = Schedule("0 4 1 * *")
NAME = "heroctl-prod-20261201T030000Z-g1-r9-cccccccccccc-{}.tar.gz"
CONTENT = b"an archive"


def archive(created_ms: int = FOURTH - DAY_MS, **copies: CopyState) -> Archive:
    digest = sha256(CONTENT).hexdigest()
    name = NAME.format(digest[:8])
    kept = {place: Copy(state, created_ms) for place, state in copies.items()}
    return Archive(name, "c" * 32, 1, 9, created_ms, len(CONTENT), digest, copies=kept)


def test_restore_test_is_due_once_per_scheduled_time() -> None:
    now_ms = FOURTH + 5 * DAY_MS
    backups = [archive()]
    done = RestoreTest(FOURTH + DAY_MS, FOURTH + DAY_MS, Verdict.FAILED)
    assert find_due_test_ms(MONTHLY, [], backups, now_ms) == FOURTH
    assert find_due_test_ms(MONTHLY, [done], backups, now_ms) is None
    assert (
        find_due_test_ms(MONTHLY, [replace(done, started_ms=FOURTH - 1)], backups, now_ms) == FOURTH
    )


def test_inconclusive_test_is_retried_with_backoff() -> None:
    backups = [archive()]
    hour_ms = DAY_MS // 24
    tests: list[RestoreTest] = []
    for wait_ms in (hour_ms // 4, hour_ms // 2, *(hours * hour_ms for hours in (1, 2, 4, 8, 16))):
        started_ms = tests[0].ended_ms + DAY_MS if tests else FOURTH
        tests.insert(0, RestoreTest(started_ms, started_ms + hour_ms, Verdict.ERROR))
        due_again_ms = tests[0].ended_ms + wait_ms
        assert find_due_test_ms(MONTHLY, tests, backups, due_again_ms - 1) is None
        assert find_due_test_ms(MONTHLY, tests, backups, due_again_ms) == FOURTH
    tests = [
        replace(tests[0], started_ms=FOURTH + n, ended_ms=FOURTH + n) for n in range(99, 0, -1)
    ]
    assert find_due_test_ms(MONTHLY, tests, backups, FOURTH + 99 + DAY_MS - 1) is None
    assert find_due_test_ms(MONTHLY, tests, backups, FOURTH + 99 + DAY_MS) == FOURTH
    result = replace(tests[0], started_ms=FOURTH + 100, verdict=Verdict.CANNOT_TEST)
    assert find_due_test_ms(MONTHLY, [result], backups, result.ended_ms + DAY_MS - 1) is None
    assert find_due_test_ms(MONTHLY, [result], backups, result.ended_ms + DAY_MS) == FOURTH


def test_restore_test_is_due_although_the_backups_of_its_time_have_expired() -> None:
    now_ms = FOURTH + 20 * DAY_MS
    run = Run(FOURTH - DAY_MS, FOURTH - DAY_MS, "n1", "m1", archive="expired")
    assert find_due_test_ms(MONTHLY, [], [archive(now_ms)], now_ms, [run]) == FOURTH


def test_future_end_time_does_not_delay_the_retry() -> None:
    ended_ahead = RestoreTest(FOURTH, FOURTH + 365 * DAY_MS, Verdict.ERROR)
    assert find_due_test_ms(MONTHLY, [ended_ahead], [archive()], FOURTH + DAY_MS) == FOURTH


def test_future_dated_test_does_not_suppress_others() -> None:
    now_ms = FOURTH + 5 * DAY_MS
    backups = [archive()]
    ahead = RestoreTest(now_ms + 365 * DAY_MS, now_ms + 365 * DAY_MS, Verdict.PASSED)
    since = RestoreTest(FOURTH - DAY_MS, FOURTH - DAY_MS, Verdict.PASSED)
    assert find_due_test_ms(MONTHLY, [ahead], backups, now_ms) == FOURTH
    a_year_later = ahead.started_ms - DAY_MS
    assert find_due_test_ms(MONTHLY, [since, ahead], backups, a_year_later) is not None
    just_now = replace(since, started_ms=now_ms + 60_000)
    assert find_due_test_ms(MONTHLY, [just_now], backups, now_ms) is None


def test_future_dated_archive_sorts_last() -> None:
    clock = ManualClock(FOURTH)
    keyring = Keyring.create()
    backups = Catalogue(InMemoryReplicator(clock), lambda: keyring).backups
    for name, days in (("ahead", 365), ("old", -2), ("new", -1)):
        kept = replace(archive(FOURTH + days * DAY_MS), name=name)
        backups._change_archive(name, lambda _, kept=kept: kept)
    assert [each.name for each in backups.archives()] == ["new", "old", "ahead"]
    clock.advance(365 * 24 * 3600)
    assert [each.name for each in backups.archives()] == ["ahead", "new", "old"]


def test_nothing_is_due_before_the_first_backup() -> None:
    assert find_due_test_ms(MONTHLY, [], [], FOURTH + DAY_MS) is None
    assert find_due_test_ms(MONTHLY, [], [archive(FOURTH + 1)], FOURTH + DAY_MS) is None


def test_newest_stored_copy_is_selected() -> None:
    newest = archive(FOURTH, near=CopyState.PENDING, **{"local@n1": CopyState.OK})
    older = archive(FOURTH - 1, near=CopyState.MISSING, far=CopyState.OK)
    assert select_newest_archive_at_destination([newest, older], "far") == older
    assert select_newest_archive_at_destination([newest, older], "near") is None
    assert select_newest_archive_at_destination([newest], "far") is None


def test_readable_copy_is_preferred() -> None:
    newest = archive(2, near=CopyState.OK, far=CopyState.OK)
    older = archive(1, near=CopyState.OK, far=CopyState.OK)
    read = replace(older.copies["far"], verified_ms=1)
    older = replace(older, copies={**older.copies, "far": read})
    assert select_newest_archive_at_destination([newest, older], "far") == older
    assert select_newest_archive_at_destination([newest, older], "near") == newest


@dataclass
class Target:
    """A restore test target with a scripted result."""

    checks: tuple[Check, ...] = (Check("jobs", True, "1 row"),)
    error: HeroctlError = field(default_factory=lambda: NodeFault("no memory left"))
    name: str = "elsewhere"

    def test_archive(self, archive: Path) -> RestoreTestResult:
        if not self.checks:
            raise self.error
        assert archive.read_bytes() == CONTENT
        return RestoreTestResult(self.checks, {"restore": 2.0})

    def close(self) -> None:
        """Do nothing."""


@pytest.mark.parametrize(
    ("stored", "target", "verdict", "expected"),
    [
        (CONTENT, Target(), Verdict.PASSED, None),
        (CONTENT, Target((Check("acl", False, "bad"),)), Verdict.FAILED, "acl: bad"),
        (CONTENT, Target(()), Verdict.ERROR, "no memory left"),
        (CONTENT, Target((), WrongKey("it needs key 1")), Verdict.CANNOT_TEST, "it needs key 1"),
        (
            b"an Archive",
            Target(),
            Verdict.FAILED,
            "copy: the downloaded copy differs from the uploaded snapshot",
        ),
        (None, Target(), Verdict.FAILED, "near: "),
    ],
)
def test_verdict_fails_only_for_faults_of_the_backup(
    tmp_path: Path, stored: bytes | None, target: Target, verdict: Verdict, expected: str | None
) -> None:
    clock = ManualClock(FOURTH)
    keyring = Keyring.create()
    kept = archive(near=CopyState.OK)
    replicator = InMemoryReplicator(clock)
    backups = Catalogue(replicator, lambda: keyring).backups
    backups._change_archive(kept.name, lambda _: kept)
    near = DirectoryStorage("near", tmp_path)
    if stored is not None:
        source = tmp_path / "source"
        source.write_bytes(stored)
        near.put(kept.name, source, {})
        source.unlink()
    spool = tmp_path / "spool"
    spool.mkdir()
    done = RestoreTestRunner(replicator, backups, [near], target, spool, clock, "n1").run(
        FOURTH, FOURTH
    )
    assert done.verdict is verdict
    assert (done.error or "").startswith(expected or "")
    assert backups.restore_tests() == [done]
    assert (done.archive, done.destination, done.target) == (kept.name, "near", "elsewhere")
    assert list(spool.iterdir()) == []


@pytest.mark.parametrize("scheduled_ms", [FOURTH, None], ids=["schedule", "by hand"])
def test_interrupted_scheduled_test_leaves_no_record(
    tmp_path: Path, scheduled_ms: int | None
) -> None:
    """The next leader then restarts it. A manual test is recorded, because its caller waits."""

    class Stopped(Target):
        def test_archive(self, archive: Path) -> RestoreTestResult:
            drills.close()
            raise NodeFault("hung up")

    clock = ManualClock(FOURTH)
    keyring = Keyring.create()
    kept = archive(near=CopyState.OK)
    replicator = InMemoryReplicator(clock)
    near = MemoryStorage("near", clock)
    backups = Catalogue(replicator, lambda: keyring).backups
    backups._change_archive(kept.name, lambda _: kept)
    (tmp_path / "source").write_bytes(CONTENT)
    near.put(kept.name, tmp_path / "source", {})
    drills = RestoreTestRunner(replicator, backups, [near], Stopped(), tmp_path, clock, "n1")
    with suppress(NodeFault):
        drills.run(FOURTH, scheduled_ms)
    assert len(backups.restore_tests()) == (0 if scheduled_ms else 1)


def test_verdict_is_recorded_after_a_leader_returns(tmp_path: Path) -> None:

    class Electing(InMemoryReplicator):
        def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
            refused = super().propose(command, request_id)
            self.go_normal()
            return refused

    clock = ManualClock(FOURTH)
    keyring = Keyring.create()
    replicator = Electing(clock)
    backups = Catalogue(replicator, lambda: keyring).backups
    replicator.go_read_only()
    done = RestoreTestRunner(replicator, backups, [], Target(), tmp_path, clock, "n1").run(FOURTH)
    assert backups.restore_tests() == [done]


@pytest.mark.parametrize(
    ("stored", "state", "expected"),
    [
        (CONTENT, CopyState.OK, None),
        (b"an Archive", CopyState.FAILED, "the snapshot of revision"),
        (None, CopyState.MISSING, "the snapshot of revision"),
    ],
)
def test_bad_copy_is_marked_in_the_records(
    tmp_path: Path, stored: bytes | None, state: CopyState, expected: str | None
) -> None:
    clock = ManualClock(FOURTH)
    keyring = Keyring.create()
    kept = archive(near=CopyState.OK)
    replicator = InMemoryReplicator(clock)
    near = MemoryStorage("near")
    backups = Catalogue(replicator, lambda: keyring).backups
    while replicator.machine.revision < kept.revision:
        backups._change_archive(kept.name, lambda _: kept)
    if stored is not None:
        (tmp_path / "stored").write_bytes(stored)
        near.put(kept.name, tmp_path / "stored", {})
    RestoreTestRunner(replicator, backups, [near], Target(), tmp_path, clock, "n1").run(FOURTH)
    copy = read_judged_archives(backups)[0].copies["near"]
    assert copy.state is state
    assert (copy.error or "").startswith(expected or "") and (copy.error is None) is (
        expected is None
    )


def test_old_archive_under_a_newer_name_fails(tmp_path: Path) -> None:
    clock = ManualClock(FOURTH)
    keyring = Keyring.create()
    source = VECTORS / "good-encrypted.tar.gz"
    old = build_archive_record(outline(source))
    newer = build_archive_name("prod", old.cluster_id, 1, 10**6, FOURTH, old.sha256)
    kept = replace(old, name=newer, copies={"near": Copy(CopyState.UNVERIFIED, 1)})
    replicator = InMemoryReplicator(clock)
    near = MemoryStorage("near")
    backups = Catalogue(replicator, lambda: keyring).backups
    backups._change_archive(newer, lambda _: kept)
    near.put(newer, source, {})
    done = RestoreTestRunner(replicator, backups, [near], Target(), tmp_path, clock, "n1").run(
        FOURTH
    )
    assert (done.verdict, done.error) == (
        Verdict.FAILED,
        "copy: the object holds a different snapshot than its name says",
    )


def test_object_of_the_wrong_size_is_not_downloaded(tmp_path: Path) -> None:
    clock = ManualClock(FOURTH)
    keyring = Keyring.create()
    kept = archive(near=CopyState.OK)
    replicator = InMemoryReplicator(clock)
    near = MemoryStorage("near")
    backups = Catalogue(replicator, lambda: keyring).backups
    backups._change_archive(kept.name, lambda _: kept)
    (tmp_path / "larger").write_bytes(CONTENT + b"!")
    near.put(kept.name, tmp_path / "larger", {})
    near.failures["get"] = StorageUnavailable("near: it was fetched")
    done = RestoreTestRunner(replicator, backups, [near], Target(), tmp_path, clock, "n1").run(
        FOURTH
    )
    assert (done.verdict, done.error) == (
        Verdict.FAILED,
        "copy: the downloaded copy differs from the uploaded snapshot",
    )
