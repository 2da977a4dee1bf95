"""Download stored snapshots to temporary files, and report what happens on the way."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ... import limits
from ...backup.inventory.catalog import StoredSnapshot, list_former_snapshots
from ...backup.naming.names import parse_archive_name, strip_version
from ...backup.storage.base import BackupStorage, ProgressCallback, no_progress
from ...backup.storage.sources import fetch
from ...base.files.atomic import AtomicFile
from ...base.files.os_errors import wrap_os_errors
from ...base.files.temporary_files import temporary_directory
from ...crypto.keys import BackupKey
from ...errors import (
    ArchiveError,
    Damaged,
    NoKey,
    ObjectMissing,
    StorageError,
    UnsupportedVersion,
    WrongKey,
)
from ...snapshot.archive import Outline, open_archive, outline, report_errors_as

_VERSIONS_NAMED: Final = 5


class Reporter:
    """A collector of a recovery's warnings and notes. A subclass can show them as they occur."""

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.notes: list[str] = []
        self._is_stored_end = False

    def warn(self, text: str) -> None:
        """Record a warning that the result may differ from what the caller expects."""
        self.warnings.append(text)

    def report_possible_loss(self, text: str, *, is_stored_end: bool = False) -> None:
        """Record a warning that the result may be missing writes that the caller asked for.

        `is_stored_end` means that all backups were read, and that they end before the target.
        """
        self._is_stored_end = is_stored_end
        self.warn(text)

    def note(self, text: str) -> None:
        """Record an informational message, such as which snapshot was selected."""
        self.notes.append(text)

    def track(
        self, label: str, total_bytes: int | None = None
    ) -> AbstractContextManager[ProgressCallback]:
        """Return a context whose value is called with the size of each transferred chunk."""
        return nullcontext(no_progress)


@dataclass(frozen=True, slots=True)
class DownloadedSnapshot:
    """A downloaded snapshot. `label` is DESTINATION/NAME."""

    label: str
    path: Path


class Downloader:
    """A downloader of authenticated snapshots for one recovery. `stack` deletes the files.

    `errors` has the reason for each copy that could not be used, by snapshot and destination.
    """

    def __init__(
        self, keys: Sequence[BackupKey], reporter: Reporter, stack: ExitStack, spool: Path | None
    ) -> None:
        self.errors: dict[str, dict[str, ArchiveError | StorageError]] = {}
        self._keys = keys
        self._reporter = reporter
        self._stack = stack
        self._spool = spool
        self._downloads: dict[str, DownloadedSnapshot] = {}

    def download(self, snapshot: StoredSnapshot) -> DownloadedSnapshot | None:
        """Return the first copy that is intact and authentic, or None if there is none."""
        for storage in snapshot.storages:
            has_failed = storage.name in self.errors.get(snapshot.name, ())
            if snapshot.name not in self._downloads and not has_failed:
                try:
                    self._downloads[snapshot.name] = self._download_and_authenticate_snapshot(
                        storage, snapshot.name
                    )
                except (ArchiveError, StorageError) as error:
                    self.errors.setdefault(snapshot.name, {})[storage.name] = error
                    self._reporter.warn(f"{error}: trying the next copy")
        return self._downloads.get(snapshot.name)

    def _download_and_authenticate_snapshot(
        self, storage: BackupStorage, name: str
    ) -> DownloadedSnapshot:
        label = f"{storage.name.removesuffix('/')}/{name}"  # The name may be a URL.
        with ExitStack() as copy:  # a rejected copy is deleted immediately, as there may be many
            path = copy.enter_context(
                _download_to_spool(storage, name, label, self._reporter, self._spool)
            )
            # A snapshot that needs another key or release may be the right one. Opening it later
            # reports that, instead of silently falling back to an older one.
            with suppress(NoKey, WrongKey, UnsupportedVersion):
                open_archive(path, self._keys, allow_unencrypted=True).close()
            self._stack.push(copy.pop_all())
        return DownloadedSnapshot(label, path)


@contextmanager
def download_object(
    storage: BackupStorage, name: str, label: str, reporter: Reporter
) -> Iterator[Path]:
    """Download one object that an operator named as `label`.

    Raises ObjectMissing or Damaged, whose hint names a former version if the bucket has one.
    """
    with ExitStack() as stack:
        try:
            path = stack.enter_context(_download_to_spool(storage, name, label, reporter, None))
        except (ObjectMissing, Damaged) as error:
            wanted = parse_archive_name(name)
            former = [
                strip_version(label) + version.removeprefix(strip_version(version))
                for _, version in list_former_snapshots([storage], lambda parsed: parsed == wanted)
            ]
            raise suggest_former_version(error, former, reporter) from error
        yield path


def copy_archive(source: Path, target: AtomicFile) -> Outline:
    """Copy an archive, verify the copy's checksums, and return its manifest and size."""
    with wrap_os_errors(source), source.open("rb") as file:
        while chunk := file.read(limits.MIB):
            target.write(chunk)
    return outline(target.fd)


def suggest_former_version(
    error: ObjectMissing | Damaged, former: Sequence[str], reporter: Reporter, command: str = ""
) -> ObjectMissing | Damaged:
    """Return `error` with a hint that names the newest noncurrent S3 object version.

    `former` lists the noncurrent versions, newest first. If it is empty, `error` is returned as is.
    """
    for name in former[1:_VERSIONS_NAMED]:
        reporter.warn(f"the bucket keeps another former version: {name}")
    if not former:
        return error
    hint = f"the bucket keeps a former version: {command}{shlex.quote(former[0])}"
    return type(error)(error.message, hint=hint)


@contextmanager
def _download_to_spool(
    storage: BackupStorage, name: str, label: str, reporter: Reporter, spool: Path | None
) -> Iterator[Path]:
    head = storage.head(name)
    with temporary_directory(spool) as directory:
        path = directory / strip_version(name)
        with reporter.track(f"fetch from {storage.name}", head.size_bytes) as progress:
            fetch(storage, name, head, path, progress)
        with report_errors_as(label, path):
            yield path
