"""Confirm findings at one destination, and replace the bad objects from intact copies.

Only authenticated bytes are uploaded, under the name that their digest gives them, so a concurrent
writer of that name can only write the same bytes. A replacement is a plain upload: it needs no
permission to delete, and in a versioned or locked bucket it adds a version.

A copy comes from another destination, a node's disk or a former version in the bucket. One that has
only former keys cannot replace a missing snapshot, because that could undo a rewrap.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from ...base.files.os_errors import wrap_os_errors
from ...errors import Interrupted, ObjectMissing, PermissionMissing, StorageDenied, StorageError
from ...services.backup_records.backup_records import Archive, Copy, CopyState, replace_archive_copy
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.damage import DamageFinding
from ...snapshot.archive import outline
from ..continuous.spool import SpoolReader
from ..inventory.catalog import Location
from ..inventory.coverage import find_gaps
from ..inventory.destination_contents import remove_copy_from_record
from ..naming.names import strip_version
from ..naming.object_metadata import build_archive_record, build_metadata
from ..storage.base import BackupStorage, ListedObject
from . import rules
from .reading import Download, ObjectReader, ObjectSource, RangedObject, list_segments
from .rules import Condition, OtherCopies, RepairFacts, Step

# A storage that may have a copy, and the function that lists it.
_Source = tuple[ObjectSource, Callable[[str], Iterable[ListedObject]]]

log: Final = logging.getLogger("heroctl.backup")


class Replacer:
    """The reads and uploads that repair one destination. Not thread-safe."""

    def __init__(
        self,
        backups: Backups,
        location: Location,
        others: Sequence[Location],
        reader: ObjectReader,
        read_facts: Callable[[], RepairFacts],
        key_ids: Callable[[], Sequence[str]],
        unsent_dir: Path,
    ) -> None:
        """Set up repairs of `location` from `others`. The node encrypts for `key_ids`."""
        self._backups = backups
        self._location = location
        self._others = others
        self._reader = reader
        self._read_facts = read_facts
        self._key_ids = key_ids
        self._spooled = SpoolReader(unsent_dir)
        self._has_unreachable_source = False

    def examine(self, finding: DamageFinding, facts: RepairFacts) -> list[DamageFinding]:
        """Read the objects that a finding concerns, and return what is wrong with them now.

        Raises the errors of `ObjectReader.download` if that cannot be determined.
        """
        finding = rules.reopen(finding)
        examine = self._examine_snapshots if finding.kind == "snapshot" else self._examine_segments
        return [*examine(finding, facts)]

    def replace(self, fault: DamageFinding, facts: RepairFacts) -> OtherCopies:
        """Upload intact copies for a result of `examine`, and return what else could be tried."""
        self._has_unreachable_source = False
        try:
            if fault.kind == "snapshot":
                self._replace_snapshot(fault, facts)
            else:
                self._replace_segments(fault, facts)
        except StorageDenied as error:
            log.warning("cannot repair the backups at %s: %s", facts.destination, error)
            return OtherCopies.NONE
        return OtherCopies.UNREACHABLE if self._has_unreachable_source else OtherCopies.NONE

    def read_time_ms(self, revision: int, facts: RepairFacts) -> int:
        """Return the time of the last stored state at or before `revision`, as far as is known."""
        times = [archive.created_ms for archive in facts.archives if archive.revision <= revision]
        if facts.policy.changes_days and (storage := self._location.segments) is not None:
            with suppress(StorageError):
                for segment in list_segments(storage.list, facts, revision - 1, revision)[:1]:
                    with self._reader.download(storage, segment.name) as download:
                        times += [download.time_ms] if download and download.time_ms else []
        return max(times, default=facts.window_start_ms)

    def _examine_snapshots(
        self, finding: DamageFinding, facts: RepairFacts
    ) -> Iterator[DamageFinding]:
        for archive in rules.select_snapshots(finding, facts):
            size_bytes = facts.listed.get(archive.name)
            name = archive.name
            fault = replace(finding, name=name, after=archive.revision - 1)
            fault = replace(fault, revision=archive.revision, is_missing=size_bytes is None)
            if rules.decide_repair(fault, facts, Condition.BAD) is Step.FORGET:
                continue
            storage = self._location.snapshots
            if size_bytes != archive.size_bytes or not self._reader.is_intact(storage, name):
                yield fault
            elif archive.copies[storage.name].state is not CopyState.OK:
                self._backups._change_archive(name, partial(_confirm_recorded_copy, facts))

    def _examine_segments(
        self, finding: DamageFinding, facts: RepairFacts
    ) -> Iterator[DamageFinding]:
        storage = self._location.segments
        after = rules.find_segment_floor(facts)
        assert storage is not None and after is not None
        after = max(after, finding.after)
        until = finding.revision
        listed = list_segments(storage.list, facts, after, until)
        intact = [segment for segment in listed if self._reader.is_intact(storage, segment.name)]
        # A damaged segment does not matter if the intact segments of another leader overlap it.
        damaged = [
            segment
            for segment in sorted({*listed} - {*intact}, key=lambda segment: segment.revision)
            if any(find_gaps(intact, max(after, segment.after), min(until, segment.revision)))
        ]
        for segment in damaged:
            fault = replace(finding, name=segment.name, is_missing=False)
            yield replace(fault, after=segment.after, revision=segment.revision)
        for start, end in find_gaps(listed, after, until):
            yield replace(finding, name=None, after=start, revision=end, is_missing=True)

    def _replace_snapshot(self, fault: DamageFinding, facts: RepairFacts) -> None:
        [archive] = rules.select_snapshots(fault, facts)
        sources = self._list_sources(self._location.snapshots, [o.snapshots for o in self._others])
        for storage, list_after in sources:
            names = []
            with self._tolerate_source_errors():
                names = [
                    e.name for e in list_after("") if rules.has_same_content(e.name, archive.name)
                ]
            for name in names:
                with self._download_copy(storage, name) as download:
                    if download is not None and self._upload_snapshot(fault, archive, download):
                        return

    def _upload_snapshot(self, fault: DamageFinding, archive: Archive, download: Download) -> bool:
        """Upload an intact copy of a snapshot, unless it is unsuitable. Return whether it was."""
        storage = self._location.snapshots
        summary = outline(download.path)
        is_identical = summary.sha256.startswith(archive.sha256)  # An inferred one is short.
        # A missing snapshot may have been rewrapped, and then lost under its new name.
        may_upload = (is_identical and not fault.is_missing) or (
            (is_identical or download.is_authenticated)
            and rules.has_current_keys(summary.key_ids, self._key_ids())
        )
        if not may_upload:
            return False
        self._abort_unless_still_wanted(fault)
        new = replace(build_archive_record(summary), run=archive.run)
        storage.put(new.name, download.path, build_metadata(summary), self._reader.abort_if_closing)
        facts = self._read_facts()
        rest = replace(facts, listed={n: size for n, size in facts.listed.items() if n != new.name})
        # A deletion or a rewrap that ran during the upload wins.
        if rules.was_deleted(fault, rest) or (
            fault.is_missing and rules.was_rewrapped(fault, rest)
        ):
            storage.delete(new.name)
        elif not is_identical and self._reader.is_intact(storage, new.name):
            self._record_other_name(archive, new, facts)
        return True

    def _record_other_name(self, old: Archive, new: Archive, facts: RepairFacts) -> None:
        """Record that a rewrapped copy from elsewhere has taken the place of a snapshot."""
        copy = Copy(CopyState.OK, facts.now_ms, facts.now_ms, facts.now_ms)
        name = facts.destination
        new = replace(new, accepts_older=old.accepts_older)
        self._backups._change_archive(
            new.name, lambda kept: replace_archive_copy(name, copy, kept or new)
        )
        if old.name in facts.listed:
            self._location.snapshots.delete(old.name)
        self._backups._change_archive(old.name, lambda kept: remove_copy_from_record(kept, name))

    def _replace_segments(self, fault: DamageFinding, facts: RepairFacts) -> None:
        target = self._location.segments
        after = fault.after
        until = fault.revision
        assert target is not None
        others: list[ObjectSource] = [self._spooled]
        others += (other.segments for other in self._others if other.segments)
        gaps = [(after, until)]
        for storage, list_after in self._list_sources(target, others):
            segments = list[RangedObject]()
            with self._tolerate_source_errors():
                segments = list_segments(list_after, facts, after, until)
            for segment in sorted(segments, key=lambda segment: segment.name != fault.name):
                rest = [part for gap in gaps for part in find_gaps([segment], *gap)]
                if rest != gaps and self._copy_segment(fault, storage, segment, target):
                    gaps = rest
            if not gaps:
                return

    def _copy_segment(
        self,
        fault: DamageFinding,
        source: ObjectSource,
        segment: RangedObject,
        target: BackupStorage,
    ) -> bool:
        name = strip_version(segment.name)
        with self._download_copy(source, segment.name) as download:
            # Without a key, only the digest in the damaged segment's own name can be trusted.
            if download is None or not (download.is_authenticated or name == fault.name):
                return False
            self._abort_unless_still_wanted(replace(fault, revision=segment.revision))
            with wrap_os_errors(download.path):
                data = download.path.read_bytes()
        target.put_bytes(name, data)
        return True

    def _abort_unless_still_wanted(self, fault: DamageFinding) -> None:
        """Decide again just before an upload, because finding a copy can take long."""
        if rules.decide_repair(fault, self._read_facts(), Condition.BAD) is not Step.REPLACE:
            raise Interrupted("a repair was stopped, because the cluster or its backups changed")

    def _list_sources(self, own: BackupStorage, others: Sequence[ObjectSource]) -> list[_Source]:
        return [*((storage, storage.list) for storage in others), (own, own.list_versions)]

    @contextmanager
    def _download_copy(self, storage: ObjectSource, name: str) -> Iterator[Download | None]:
        with ExitStack() as stack:
            download = None
            with self._tolerate_source_errors():
                download = stack.enter_context(self._reader.download(storage, name))
            yield download

    @contextmanager
    def _tolerate_source_errors(self) -> Iterator[None]:
        """Continue without a source that fails. One that may not be read offers no copy."""
        try:
            yield
        except StorageError as error:
            log.info("cannot read a copy for a repair: %s", error)
            self._has_unreachable_source |= not isinstance(error, PermissionMissing | ObjectMissing)


def _confirm_recorded_copy(facts: RepairFacts, archive: Archive | None) -> Archive | None:
    """Return the record with a copy that was read back, unless the copy was deleted meanwhile."""
    if archive is None or facts.destination not in archive.copies:
        return archive
    copy = Copy(CopyState.OK, facts.now_ms, verified_ms=facts.now_ms, opened_ms=facts.now_ms)
    return replace_archive_copy(facts.destination, copy, archive)
