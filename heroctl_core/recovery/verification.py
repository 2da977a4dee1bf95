"""Read and authenticate every snapshot and change segment, at each destination separately."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, Literal

from ..backup.catalog import Catalog, Location, build_snapshot_point
from ..backup.coverage import measure_coverage
from ..backup.segments import Segments, SegmentStore
from ..backup.storage.base import BackupStorage
from ..backup.storage.sources import fetch
from ..backup.timelines import TimelinePoint
from ..base.cancellation import iter_cancellable
from ..base.thread_pool import DaemonThreadPool
from ..crypto.keys import BackupKey
from ..errors import (
    ArchiveError,
    NoKey,
    ObjectMissing,
    StorageDenied,
    StorageError,
    StorageUnavailable,
    UnsupportedVersion,
    WrongKey,
)
from ..snapshot.archive import open_archive, report_errors_as
from .downloads import Reporter, temporary_directory

_THREADS: Final = 4  # each holds one decoded segment in memory
_BATCH: Final = 64  # segments between two checks for an outage or a caller who has left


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
    """The result of reading every stored object."""

    destinations: tuple[VerifiedDestination, ...]

    @property
    def ok(self) -> bool:
        """Whether no destination has a problem."""
        return not any(destination.problems for destination in self.destinations)

    def to_json(self) -> dict[str, Any]:
        """Return the report as the API shows it."""
        destinations = [
            {
                **asdict(destination),
                "problems": [asdict(problem) for problem in destination.problems],
            }
            for destination in self.destinations
        ]
        return {"ok": self.ok, "destinations": destinations}


def verify_destinations(
    catalog: Catalog, keys: Sequence[BackupKey], reporter: Reporter, spool_dir: Path | None
) -> VerificationReport:
    """Verify the locations of a catalog. One that fails does not stop the others."""
    return VerificationReport(
        tuple(
            _Verifier(location, keys, reporter, spool_dir).run(catalog)
            for location in catalog.locations
        )
    )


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
        self._segments: Segments = {}
        self._problems: list[BackupProblem] = []

    def run(self, catalog: Catalog) -> VerifiedDestination:
        location, snapshots = self._location, catalog.snapshots
        try:
            if (error := catalog.errors.get(location.name)) is not None:
                raise error
            for name, snapshot in sorted(snapshots.items()):
                if location.snapshots in snapshot.storages:
                    self._verify_snapshot(name)
            if location.segments is not None:
                self._verify_segments(location.segments, catalog)
        except StorageError as error:
            self._problems.append(BackupProblem("unreadable", None, error.message))
        spans, gaps = measure_coverage(self._points, self._segments)
        # Objects that could not be checked may be intact, so their absence proves no gap.
        if all(problem.kind == "damaged" for problem in self._problems):
            self._problems += (BackupProblem("gap", gap.timeline, gap.describe()) for gap in gaps)
            # A node's own directory is empty if it has never been the leader.
            if not self._points and (location.segments is not None or not snapshots):
                self._problems.append(BackupProblem("gap", None, "there is no intact snapshot"))
        ends = ((span.segments[-1][1] if span.segments else span.snapshots[-1]) for span in spans)
        revision = max((end.revision for end in ends), default=None)
        counts = len(self._points), len(self._segments)
        return VerifiedDestination(location.name, *counts, revision, tuple(self._problems))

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
                    self._points.append(build_snapshot_point(archive.manifest.header, name))
            except (ArchiveError, StorageError) as error:
                self._record_problem(name, error)

    def _verify_segments(self, storage: BackupStorage, catalog: Catalog) -> None:
        store = SegmentStore([storage])
        listed = catalog.list_own_segments(store)
        if store.errors:
            raise store.errors[0]

        def verify_segment(name: str) -> ArchiveError | StorageError | None:
            try:
                store.read(name, self._keys)
            except (ArchiveError, StorageError) as error:
                return error.with_traceback(None)
            return None

        names = list(listed)
        with DaemonThreadPool(_THREADS, "heroctl-verify") as pool:
            for start in range(0, len(names), _BATCH):
                batch = list(iter_cancellable(names[start : start + _BATCH]))
                for name, error in zip(batch, pool.map(verify_segment, batch), strict=True):
                    if error is None:
                        self._segments[name] = listed[name]
                    else:
                        self._record_problem(name, error)

    def _record_problem(self, name: str, error: ArchiveError | StorageError) -> None:
        """Record why an object failed. Raise an error that would repeat for every other object."""
        if isinstance(error, StorageUnavailable | StorageDenied):
            raise error
        if isinstance(error, ObjectMissing):
            return  # deleted since the listing, as retention does; if it is needed, there is a gap
        if isinstance(error, NoKey | WrongKey):
            self._problems.append(BackupProblem("key", name, error.message))
        elif isinstance(error, StorageError | UnsupportedVersion):
            self._problems.append(BackupProblem("unreadable", name, error.message))
        else:
            self._problems.append(BackupProblem("damaged", name, error.message))
