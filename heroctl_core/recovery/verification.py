"""Read and authenticate every snapshot and change segment, at each destination separately."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from ..backup.catalog import Catalog, Location, build_snapshot_point
from ..backup.coverage import Gap, measure_coverage
from ..backup.damage_recorder import DamageRecorder
from ..backup.findings import (
    ExpectedContents,
    Judgement,
    ObservedContents,
    find_latest_window_start_ms,
    judge_observation,
)
from ..backup.segments import Segments, SegmentStore
from ..backup.storage.base import BackupStorage
from ..backup.storage.sources import fetch
from ..backup.timelines import TimelinePoint
from ..base.cancellation import iter_cancellable
from ..base.thread_pool import DaemonThreadPool
from ..crypto.keys import BackupKey
from ..errors import (
    ArchiveError,
    HeroctlError,
    NoKey,
    ObjectMissing,
    StorageError,
    StorageUnavailable,
    UnsupportedVersion,
    WrongKey,
)
from ..responses.backups import VerificationJson, VerifiedDestinationJson
from ..snapshot.archive import open_archive, report_errors_as
from .downloads import Reporter, temporary_directory

_THREADS: Final = 4  # each holds one decoded segment in memory
_BATCH: Final = 64  # segments between two checks for an outage or a caller who has left
_OUTAGE_AFTER: Final = 8  # unanswered requests in a row that are taken for an outage


@dataclass(frozen=True, slots=True)
class BackupProblem:
    """One finding of a verification.

    Attributes:
        kind: "damaged", "gap", "key" (no key authenticates the object), or "unreadable" (the
            destination failed, or a newer release wrote the object).
        name: The object, or the timeline of a gap. None stands for the whole destination.
        text: A description for an operator.
    """

    kind: Literal["damaged", "gap", "key", "unreadable"]
    name: str | None
    text: str


@dataclass(frozen=True, slots=True)
class VerifiedDestination:
    """The verification result of one destination.

    `snapshots` and `segments` count the intact objects, and `revision` is the highest revision that
    they reach.
    """

    name: str
    snapshots: int
    segments: int
    revision: int | None
    problems: tuple[BackupProblem, ...]


@dataclass(frozen=True, slots=True)
class VerificationReport:
    """The result of reading every stored object.

    `warnings` says why the running cluster could not be told about the findings.
    """

    destinations: tuple[VerifiedDestination, ...]
    warnings: tuple[str, ...] = ()

    @property
    def ok(self) -> bool:
        """Whether no destination has a problem."""
        return not any(destination.problems for destination in self.destinations)

    def to_json(self) -> VerificationJson:
        """Return the report as the API shows it."""
        destinations: list[VerifiedDestinationJson] = [
            {
                "name": destination.name,
                "snapshots": destination.snapshots,
                "segments": destination.segments,
                "revision": destination.revision,
                "problems": [
                    {"kind": problem.kind, "name": problem.name, "text": problem.text}
                    for problem in destination.problems
                ],
            }
            for destination in self.destinations
        ]
        return {"ok": self.ok, "destinations": destinations, "warnings": list(self.warnings)}


def verify_destinations(
    catalog: Catalog,
    keys: Sequence[BackupKey],
    reporter: Reporter,
    spool_dir: Path | None,
    *,
    window_start_ms: int = 0,
    now_ms: int = 0,
    recorder: DamageRecorder | None = None,
) -> VerificationReport:
    """Verify the locations of a catalog. One that fails does not stop the others.

    Change segments that no state after `window_start_ms` needs may have expired. With a `recorder`,
    the objects are compared with the running cluster's records, and the cluster gets the findings.
    """
    results, warnings = [], []
    expectations: Mapping[str, ExpectedContents] = {}
    try:
        expectations = recorder.read_expectations() if recorder else {}
    except HeroctlError as error:
        cause = "the node is too old" if error.reason == "not_found" else error.message
        warnings.append(f"the running cluster is not told about the findings: {cause}")
    for location in catalog.locations:
        verifier = _Verifier(location, keys, reporter, spool_dir)
        seen, judgement = verifier.observe(catalog, window_start_ms, now_ms), Judgement()
        if recorder and (expected := expectations.get(location.name)):
            judgement = judge_observation(expected, seen, "verification")
            try:
                if judgement != Judgement():
                    recorder.record(location.name, judgement)
            except HeroctlError as error:
                warnings.append(f"the findings at {location.name} were not recorded: {error}")
        results.append(verifier.summarize(catalog, judgement))
    return VerificationReport(tuple(results), tuple(warnings))


class _Verifier:
    """A collector of the intact objects and the problems of one location."""

    def __init__(
        self, location: Location, keys: Sequence[BackupKey], reporter: Reporter, spool: Path | None
    ) -> None:
        self._location = location
        self._keys = keys
        self._reporter = reporter
        self._spool = spool
        self._points: list[TimelinePoint] = []
        self._windows: list[tuple[int, int]] = []  # Each snapshot's time and its `keep_days`.
        self._segments: Segments = {}  # All that are listed, whatever their state.
        self._seen = ObservedContents()
        self._problems: list[BackupProblem] = []
        self._unanswered = 0

    def observe(self, catalog: Catalog, window_start_ms: int, now_ms: int) -> ObservedContents:
        """Read every object at the location."""
        location, snapshots, seen = self._location, catalog.snapshots, self._seen
        try:
            if (error := catalog.errors.get(location.name)) is not None:
                raise error
            for name, snapshot in sorted(snapshots.items()):
                if location.snapshots in snapshot.storages:
                    self._verify_snapshot(name)
            if location.segments is not None:
                self._verify_segments(location.segments, catalog)
            seen.is_complete = True
        except StorageError as error:
            rest = (
                "; the remaining objects were skipped" if self._unanswered == _OUTAGE_AFTER else ""
            )
            self._problems.append(BackupProblem("unreadable", None, error.message + rest))
        window_start_ms = max(window_start_ms, find_latest_window_start_ms(self._windows, now_ms))
        for point in catalog.snapshot_points:
            is_usable = point.snapshot in seen.intact or point.snapshot in seen.unchecked
            if is_usable and point.wall_ms <= window_start_ms:
                for timeline in (point.timeline_id, *point.replaces):
                    seen.expired[timeline] = max(seen.expired.get(timeline, 0), point.revision)
        return seen

    def summarize(self, catalog: Catalog, judgement: Judgement) -> VerifiedDestination:
        """Return the result, with the gaps and the objects that the cluster misses."""
        seen, problems = self._seen, list(self._problems)
        gaps = self._find_gaps(catalog) if seen.is_complete else []
        problems += (BackupProblem("gap", gap.timeline, gap.describe()) for gap in gaps)
        problems += (
            BackupProblem("gap", lost.name, lost.describe())
            for lost in judgement.found
            if lost.is_missing
            and (lost.name or not any((gap.after or 0) <= lost.after < gap.until for gap in gaps))
        )
        may_have_snapshot = self._points or seen.unchecked & catalog.snapshots.keys()
        # A node's own directory is empty if it has never been the leader.
        needs_snapshot = self._location.segments is not None or not catalog.snapshots
        if seen.is_complete and needs_snapshot and not may_have_snapshot:
            problems.append(BackupProblem("gap", None, "there is no intact snapshot"))
        intact = self._select_segments(seen.intact)
        spans, _ = measure_coverage(self._points, intact)
        ends = ((span.segments[-1][1] if span.segments else span.snapshots[-1]) for span in spans)
        revision = max((end.revision for end in ends), default=None)
        counts = len(self._points), len(intact)
        return VerifiedDestination(self._location.name, *counts, revision, tuple(problems))

    def _find_gaps(self, catalog: Catalog) -> list[Gap]:
        """Return the gaps in the recovery window that remain if unchecked objects are intact."""
        seen, snapshots = self._seen, catalog.snapshots
        _, gaps = measure_coverage(
            self._points, self._select_segments(seen.intact | seen.unchecked)
        )
        unchecked = (snapshots[name].parsed.revision for name in seen.unchecked & snapshots.keys())
        bridged = max(unchecked, default=-1)
        return [gap for gap in gaps if gap.until > max(bridged, seen.expired.get(gap.timeline, -1))]

    def _select_segments(self, names: Iterable[str]) -> Segments:
        return {name: self._segments[name] for name in names if name in self._segments}

    def _verify_snapshot(self, name: str) -> None:
        storage = self._location.snapshots
        with temporary_directory(self._spool) as directory:
            path = directory / name
            try:
                head = storage.head(next(iter_cancellable([name])))
                with self._reporter.track(f"verify at {storage.name}", head.size_bytes) as progress:
                    fetch(storage, name, head, path, progress)
                with report_errors_as(name, path), open_archive(path, self._keys) as archive:
                    archive.verify()
                    header = archive.manifest.header
                    self._points.append(build_snapshot_point(header, name))
                    days = header.retention.changes_days if header.retention else 0
                    self._windows.append((header.created_ms, days))
            except (ArchiveError, StorageError) as error:
                self._record_result(name, error)
            else:
                self._record_result(name, None)

    def _verify_segments(self, storage: BackupStorage, catalog: Catalog) -> None:
        store = SegmentStore([storage])
        self._segments = catalog.list_own_segments(store)
        if store.errors:
            raise store.errors[0]

        def verify_segment(name: str) -> ArchiveError | StorageError | None:
            try:
                store.read(name, self._keys)
            except (ArchiveError, StorageError) as error:
                return error.with_traceback(None)
            return None

        names = list(self._segments)
        with DaemonThreadPool(_THREADS, "heroctl-verify") as pool:
            for start in range(0, len(names), _BATCH):
                batch = list(iter_cancellable(names[start : start + _BATCH]))
                for name, error in zip(batch, pool.map(verify_segment, batch), strict=True):
                    self._record_result(name, error)

    def _record_result(self, name: str, error: ArchiveError | StorageError | None) -> None:
        """Record how reading an object ended. Raise StorageUnavailable during an outage."""
        self._unanswered = self._unanswered + 1 if isinstance(error, StorageUnavailable) else 0
        if error is None:
            self._seen.intact.add(name)
        elif isinstance(error, ObjectMissing):
            pass  # It was deleted since the listing, as retention does. If needed, it is a gap.
        elif isinstance(error, NoKey | WrongKey | StorageError | UnsupportedVersion):
            self._seen.unchecked.add(name)
            kind: Final = "key" if isinstance(error, NoKey | WrongKey) else "unreadable"
            self._problems.append(BackupProblem(kind, name, error.message))
        else:
            self._seen.damaged.add(name)
            self._problems.append(BackupProblem("damaged", name, error.message))
        if error is not None and self._unanswered == _OUTAGE_AFTER:
            raise error
