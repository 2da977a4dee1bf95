"""Run a restore test: download the newest remote copy, restore it elsewhere and check it."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ...backup.health.damage_recorder import read_expectations, record_judgement
from ...backup.health.lag import DestinationLag
from ...backup.health.restore_test_history import choose_destination
from ...backup.health.safety import CHANGES_CHECK, COPY_CHECK, REPLAY_CHECK
from ...backup.inventory.catalog import Location
from ...backup.inventory.coverage import Listing, ReadResults, assess
from ...backup.inventory.destination_contents import is_copy_stored
from ...backup.inventory.findings import (
    ExpectedContents,
    Judgement,
    build_finding,
)
from ...backup.inventory.segments import Segments, SegmentStore, filter_segments_after_snapshot
from ...backup.naming.names import parse_archive_name
from ...backup.naming.object_metadata import matches_object_name
from ...backup.runs.scheduling import next_test_retry_ms
from ...backup.storage.base import BackupStorage
from ...base.clock import DAY_MS, Clock, is_future_dated
from ...base.files.os_errors import wrap_os_errors
from ...base.formatting import format_count
from ...base.logged_errors import redact_exception
from ...base.redaction import redact
from ...base.schedule import Schedule
from ...errors import (
    ConfigError,
    HeroctlError,
    NodeFault,
    NotApplied,
    ObjectMissing,
    OutcomeUnknown,
    PermissionMissing,
    RecoveryError,
    StorageDenied,
    WrongKey,
)
from ...raft.interface import Replicator
from ...services.backup_records.backup_records import Archive, Check, RestoreTest, Run, Verdict
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import RESTORE_TESTS
from ...snapshot.archive import hash_archive_file, outline
from ...snapshot.manifest import ManifestHeader
from ...values.timeline_ids import format_timeline_id, get_generation
from ..applying.target import RestoreTestTarget, SegmentReplayer
from ..source.chain import sort_for_replay
from ..source.repository import BackupRepository

_RECORD_RETRY_S: Final = 1.0

log: Final = logging.getLogger("heroctl.restore_test")


def select_newest_archive_at_destination(
    archives: Iterable[Archive], destination: str
) -> Archive | None:
    """Return the newest archive that the backup records list as stored at `destination`.

    Archives are compared by generation and revision, not by date. An archive whose upload could not
    be read back for verification is chosen only if there is no other.
    """

    def rank_by_verification_and_revision(archive: Archive) -> tuple[bool, int, int]:
        return not archive.copies[destination].is_unread, archive.generation, archive.revision

    stored = (
        a for a in archives if destination in a.copies and is_copy_stored(a.copies[destination])
    )
    return max(stored, key=rank_by_verification_and_revision, default=None)


def find_due_test_ms(
    schedule: Schedule,
    tests: Sequence[RestoreTest],
    archives: Iterable[Archive],
    now_ms: int,
    runs: Iterable[Run] = (),
) -> int | None:
    """Return the scheduled time of the restore test that is due now, or None.

    No test is due if it has already run, or if no backup existed at the scheduled time. A test that
    ended without passing or failing is due again after a delay. `tests` lists past tests, newest
    first. `runs` covers the backups that have expired since the scheduled time.
    """
    scheduled_ms = next(schedule.iter_due_backward(now_ms), None)
    last = next(iter(tests), None)
    if scheduled_ms is None:
        return None
    last_ms = max(last.started_ms, last.ended_ms) if last else 0
    if last and last.started_ms >= scheduled_ms and not is_future_dated(last_ms, now_ms):
        again_ms = next_test_retry_ms(tests)
        if last.verdict is Verdict.CANNOT_TEST:  # Its alert must not outlast the cause by a month.
            again_ms = last.ended_ms + DAY_MS
        return None if again_ms is None or now_ms < again_ms else scheduled_ms
    times = [archive.created_ms for archive in archives]
    times += [run.started_ms for run in runs if run.archive]
    return scheduled_ms if min(times, default=now_ms) < scheduled_ms else None


class RestoreTestRunner:
    """Run the restore tests of one node, one at a time and from one thread."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        storages: Sequence[BackupStorage],
        target: RestoreTestTarget | None,
        spool_dir: Path,
        clock: Clock,
        node: str,
        keep: Callable[[RestoreTest], object] = lambda _: None,
        changes: Sequence[BackupStorage] = (),
        adds_changes: SegmentReplayer | None = None,
        lags: Callable[[], Iterable[DestinationLag]] = tuple,
    ) -> None:
        """Set up the runner. Tests rotate through `storages`, starting with the first.

        `target` is None if no key here decrypts the archives. `keep` stores a report of each test.
        `changes` holds the destinations' change segments, and `lags` says which were uploaded.
        """
        self._replicator = replicator
        self._backups = backups
        self._storages: Mapping[str, BackupStorage] = {
            storage.name: storage for storage in storages
        }
        self._target = target
        self._spool_dir = spool_dir
        self._clock = clock
        self._node = node
        self._keep = keep
        self._changes = {storage.name: storage for storage in changes}
        self._adds_changes = adds_changes
        self._lags = lags
        self._closing = threading.Event()

    def run(
        self, started_ms: int, scheduled_ms: int | None = None, by: str | None = None
    ) -> RestoreTest:
        """Run one restore test, record its verdict and return it. `by` is the requester.

        Raises:
            NodeFault: The runner was closed before a scheduled test had a verdict.
            NotApplied: It was closed before the verdict was recorded.
            OutcomeUnknown: It was closed, and the verdict may or may not be recorded.
        """
        started = RestoreTest(
            started_ms=started_ms,
            ended_ms=0,
            verdict=Verdict.ERROR,
            scheduled_ms=scheduled_ms,
            by=by,
            node=self._node,
            target=self._target.name if self._target else None,
        )
        archives = self._backups.archives()
        tests = self._backups.restore_tests()
        is_scheduled = scheduled_ms is not None
        chosen = choose_destination([*self._storages], archives, tests, is_scheduled=is_scheduled)
        newest = None if chosen is None else self._select_snapshot_to_test(archives, chosen)
        if newest is not None:
            archive, destination = newest
            started = replace(
                started, archive=archive.name, sha256=archive.sha256, destination=destination
            )
        try:
            result = self._download_and_test_archive(started, newest)
        except HeroctlError as error:
            message = f"{error}; {error.hint}" if error.hint else str(error)
            result = replace(started, verdict=_choose_verdict_for_error(error), error=message)
        except Exception as error:  # A bug in HeroCtl says nothing about the backup.
            log.exception("the restore test failed unexpectedly", exc_info=redact_exception(error))
            result = replace(started, error=redact(f"{type(error).__name__}: {error}"))
        if scheduled_ms and result.verdict is Verdict.ERROR and self._closing.is_set():
            raise NodeFault("this node is stopping")  # The next leader starts the test again.
        result = replace(result, ended_ms=self._replicator.clock_ms())
        level = logging.INFO if result.verdict is Verdict.PASSED else logging.ERROR
        subject = result.archive or "the backups"
        log.log(level, "restore test of %s: %s", subject, result.error or result.verdict)
        try:
            self._keep(result)
        except HeroctlError as error:
            log.warning("could not store the restore test report: %s", error)
        self._record_test_result(result)
        return result

    def _select_snapshot_to_test(
        self, archives: Sequence[Archive], destination: str
    ) -> tuple[Archive, str] | None:
        """Return the newest snapshot of this cluster at `destination`, with that destination.

        Snapshots from abandoned branches of the history, such as those stored by a rehearsal, are
        skipped. A snapshot with an unreadable manifest is not skipped, so that the test reports the
        damage.
        """
        status = self._replicator.status()
        lineage = tuple((entry.number, entry.restore_id) for entry in status.lineage)
        clusters = {
            parsed.cluster for archive in archives if (parsed := parse_archive_name(archive.name))
        }
        abandoned: set[str] = set()
        for cluster in clusters:
            repository = self._open_repository(destination, cluster)
            abandoned |= repository.find_abandoned_snapshots(status.cluster_id, lineage)
        candidates = (archive for archive in archives if archive.name not in abandoned)
        selected = select_newest_archive_at_destination(candidates, destination)
        return None if selected is None else (selected, destination)

    def _open_repository(self, destination: str, cluster: str) -> BackupRepository:
        """Return a repository of one destination, so that no other copy can hide its damage."""
        location = Location(self._storages[destination], self._changes.get(destination))
        return BackupRepository([location], cluster, ())

    def _record_test_result(self, result: RestoreTest) -> None:
        self._write_patiently(lambda: RESTORE_TESTS[result.name].write(self._backups, result))

    def _record_judgement(self, destination: str, judgement: Judgement) -> None:
        now = self._replicator.machine.revision, self._replicator.clock_ms()
        self._write_patiently(lambda: record_judgement(self._backups, destination, judgement, *now))

    def _write_patiently(self, write: Callable[[], None]) -> None:
        """Record a result, waiting for a leader, because the test may have taken hours."""
        while True:
            try:
                write()
                return
            except (NotApplied, OutcomeUnknown):
                if self._closing.wait(_RECORD_RETRY_S):
                    raise

    def close(self) -> None:
        """Abort the running test without a verdict. Thread-safe."""
        self._closing.set()
        for work in (self._target, self._adds_changes):
            if work is not None:
                work.close()

    def _raise_if_closing(self, _bytes: int) -> None:
        if self._closing.is_set():
            raise NodeFault("this node is stopping")

    def _download_and_verify_archive(self, archive: Archive, destination: str, path: Path) -> bool:
        """Download an archive from `destination` to `path` and return whether it is intact.

        Raises ObjectMissing, after recording that finding, if the copy has disappeared.
        """
        storage = self._storages[destination]
        digest = ""
        try:
            # Check the size first, because a foreign object could fill the node's disk.
            if storage.head(archive.name).size_bytes == archive.size_bytes:
                with wrap_os_errors(path), path.open("wb") as file:
                    storage.get(archive.name, file, self._raise_if_closing)
                digest = hash_archive_file(path)
        except ObjectMissing:
            finding = build_finding(archive.name, 0, "restore test", is_missing=True)
            self._record_judgement(destination, Judgement(found=(finding,)))
            raise
        return digest == archive.sha256

    def _download_and_test_archive(
        self, started: RestoreTest, newest: tuple[Archive, str] | None
    ) -> RestoreTest:
        if newest is None or self._target is None:
            remedy = "store one: heroctl backup run"
            if not self._storages:
                remedy = f"add a destination to backup.storage, then {remedy}"
            message = f"there is no remote copy to test; {remedy}"
            if newest is not None:
                message = (
                    "this node cannot decrypt the backups; set backup.encryption_key_file and "
                    "restart the server, or test them where the key is kept"
                )
            return replace(started, verdict=Verdict.CANNOT_TEST, error=message)
        archive, destination = newest
        started_s = self._clock.monotonic_s()
        with TemporaryDirectory(dir=self._spool_dir, prefix="restore-test-") as directory:
            path = Path(directory, archive.name)
            problem = None
            if not self._download_and_verify_archive(archive, destination, path):
                problem = "the downloaded copy differs from the uploaded snapshot"
            elif not matches_object_name(archive.name, path):
                problem = "the object holds a different snapshot than its name says"
            if problem is not None:
                finding = build_finding(archive.name, 0, "restore test")
                self._record_judgement(destination, Judgement(found=(finding,)))
                return _set_verdict_from_checks(started, (Check(COPY_CHECK, False, problem),))
            path, checks = self._replay_changes(path, destination)
            fetched_s = self._clock.monotonic_s() - started_s
            tested = self._target.test_archive(path)
        seconds = {"download": fetched_s, **tested.seconds} if tested.seconds else {}
        return _set_verdict_from_checks(
            replace(started, seconds=seconds), (*checks, *tested.checks)
        )

    def _replay_changes(self, path: Path, destination: str) -> tuple[Path, tuple[Check, ...]]:
        """Replay the destination's segments onto the snapshot, up to the last one uploaded."""
        if self._adds_changes is None or destination not in self._changes:
            return path, ()
        header = outline(path).manifest.header
        directory = path.with_name("changes")
        expected = self._expect_changes_after(header, destination)
        store = SegmentStore([self._changes[destination]])
        listed = self._download_segments(header, store, expected, directory)
        intact = {name for name in listed if (directory / name).exists()}
        end = max([expected.revision, *(segment.revision for segment in listed.values())])
        newest = path.with_name("with-changes")
        origin = None
        try:
            if intact:
                origin = self._adds_changes.replay_segments(path, directory, newest)
        except RecoveryError as error:
            return path, (Check(REPLAY_CHECK, False, str(error)),)
        result = path if origin is None else newest
        reached = header.revision if origin is None else outline(newest).manifest.header.revision
        # A segment that matches its digest but was not replayed is not known to be authentic.
        replayed = {name for name in intact if listed[name].revision <= reached}
        reads = ReadResults("restore test", {path.name, *replayed}, damaged={*listed} - intact)
        sizes = {name: store.sizes[destination][name] for name in listed}
        # Whatever precedes the revision that was reached cannot matter for this restore.
        listing = Listing(sizes, floors={expected.timeline: reached})
        judgement = assess(listing, replace(expected, revision=end), reads).judgement
        self._record_judgement(destination, judgement)
        if end <= header.revision:
            return result, ()
        segments = format_count(origin.pieces if origin else 0, "change segment")
        if reached >= end:
            return result, (Check(CHANGES_CHECK, True, f"{segments}, no gaps"),)
        message = f"a gap after {segments} makes revision {end} unreachable"
        if causes := [finding for finding in judgement.found if finding.after <= reached]:
            return result, (Check(CHANGES_CHECK, False, f"{message}: {causes[0].describe()}"),)
        return result, (Check(REPLAY_CHECK, False, message),)

    def _expect_changes_after(self, header: ManifestHeader, destination: str) -> ExpectedContents:
        """Return what the cluster has uploaded that continues the snapshot with this header."""
        raft = self._replicator.status()
        generation = get_generation(header.lineage)
        recorded = read_expectations(self._backups, raft, [destination], self._lags())[destination]
        timeline = format_timeline_id(header.cluster_id, *header.lineage[-1])
        is_continued = timeline == recorded.timeline and recorded.after <= header.revision
        # One snapshot cannot disprove a finding about a range of snapshots.
        known = tuple(old for old in recorded.findings if old.name or old.kind == "segment")
        end = recorded.revision if is_continued else 0
        return ExpectedContents(timeline, generation, None, header.revision, end, known)

    def _download_segments(
        self,
        header: ManifestHeader,
        store: SegmentStore,
        expected: ExpectedContents,
        directory: Path,
    ) -> Segments:
        """Download the undamaged segments after a snapshot, and return all that are listed."""
        listed = store.list_after(header.cluster_id, header.revision)
        skipped = [marker for each in store.list_skip_markers().values() for marker in each]
        for error in store.errors:
            # Without continuous backup, the credentials need not allow this listing.
            if not isinstance(error, PermissionMissing) or expected.revision > header.revision:
                raise error
        listed = filter_segments_after_snapshot(listed, header)
        # The segments after a period without uploads continue the next snapshot, not this one.
        continued = max(header.revision, expected.revision)
        for marker in skipped:
            if marker.timeline == expected.timeline and marker.revision > continued:
                listed = {
                    name: each for name, each in listed.items() if each.after < marker.revision
                }
        with wrap_os_errors(directory):
            directory.mkdir()
        store.copy(sort_for_replay(listed), directory, self._raise_if_closing)
        return listed


def _choose_verdict_for_error(error: HeroctlError) -> Verdict:
    if isinstance(error, ObjectMissing):
        return Verdict.FAILED
    is_refused = isinstance(error, StorageDenied | WrongKey | ConfigError)
    return Verdict.CANNOT_TEST if is_refused else Verdict.ERROR


def _set_verdict_from_checks(test: RestoreTest, checks: tuple[Check, ...]) -> RestoreTest:
    bad = [f"{check.name}: {check.told}" for check in checks if not check.passed]
    verdict = Verdict.FAILED if bad else Verdict.PASSED
    return replace(test, verdict=verdict, checks=checks, error="; ".join(bad) or None)
