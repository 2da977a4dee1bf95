"""The copies of this node's archives at one destination: stored, confirmed, and opened once a week.

The node that has the file stores it, whether or not it still leads, also after its restart; each
destination is tried on its own until it has all of them.

A cluster that went back is noticed here: its own records went back with it, so it does not know the
newest archive at a destination, while a state that goes on from a backup has that on record.
Revisions prove nothing, because each run raises them. They only decide about archives that the
records may have lost, and about those from before a restore, which begins without.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from ..base.clock import Clock, rfc3339
from ..base.files import faults
from ..catalogue.backup_records import Archive, Copy, CopyState
from ..catalogue.backups import Backups
from ..crypto.keys import BackupKey
from ..errors import (
    ArchiveError,
    HeroctlError,
    Interrupted,
    ObjectMissing,
    RecoveryError,
    StorageDenied,
    StorageUnavailable,
)
from ..raft.interface import Replicator
from ..snapshot.archive import open_archive, outline
from .catalog import read_header
from .destination_contents import archive_at
from .names import parse_name
from .object_metadata import metadata_of
from .run import Tally, check_copy, note_copy, words_of
from .scheduling import is_to_be_opened, newer_state, past_of, retry_after_ms, to_store
from .storage.base import Storage

log: Final = logging.getLogger("heroctl.backup")


class Uploads:
    """Stores what is pending at one destination. One thread calls `look`."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        storage: Storage,
        keys: Sequence[BackupKey],
        clock: Clock,
        tally: Tally,
        *,
        node: str,
        folder: Path,
        spool_dir: Path,
        is_closing: Callable[[], bool] = lambda: False,
    ) -> None:
        """`folder` has the archives of this node."""
        self._replicator = replicator
        self._backups = backups
        self._storage = storage
        self._keys = keys
        self._clock = clock
        self._tally = tally
        self._node = node
        self._folder = folder
        self._spool_dir = spool_dir
        self._is_closing = is_closing
        self._failures = 0
        self._retry_s = 0.0  # a time of the monotonic clock
        self._is_away = False  # the destination gave no answer in this round
        self._unanswered = set[str]()  # archives that may have arrived: nobody heard the answer

    @property
    def name(self) -> str:
        """Of the destination."""
        return self._storage.name

    def store_due(self) -> None:
        """Tries everything that is pending, unless it failed a short time ago. A new archive does
        not wait because others failed."""
        if self._replicator.machine.is_rehearsal:
            return
        archives, pruned = self._backups.archives(), self._backups.pruned()
        waiting = to_store(archives, self._node, self.name, pruned)
        is_new = bool(waiting) and waiting[0].copies[self.name].error is None
        if self._clock.monotonic_s() < self._retry_s and not is_new:
            return
        self._is_away = has_failed = False
        for archive in waiting:
            has_failed |= not self._store(archive)
            if self._is_away:
                break  # each of the others would wait as long for nothing
        self._failures = self._failures + 1 if has_failed else 0
        wait_s = retry_after_ms(self._failures) / 1000 if has_failed else 0.0
        self._retry_s = self._clock.monotonic_s() + wait_s

    def _store(self, archive: Archive) -> bool:
        """Whether there is nothing left to do for this archive here."""
        if self._is_closing():
            return False
        started_ms, before = self._replicator.clock_ms(), archive.copies[self.name]
        try:
            copy = self._stored(archive, started_ms)
        except Interrupted:
            return False
        except Exception as error:
            self._tally.failed(self.name, error)
            self._is_away = isinstance(error, StorageUnavailable)
            self._unanswered -= {archive.name}
            self._unanswered |= {archive.name} if self._is_away else set()
            copy = Copy(self._state_after(error, archive), started_ms, error=self._why(error))
            log.exception(
                "backup %s has no good copy at %s: %s",
                archive.name,
                self.name,
                copy.error,
                exc_info=not isinstance(error, HeroctlError),
            )
        if copy.error is not None:
            copy = replace(copy, failing_ms=before.failing_ms or started_ms)
        note_copy(self._backups, archive.name, self.name, copy)
        return copy.state in (CopyState.OK, CopyState.FAILED)

    def _why(self, error: Exception) -> str:
        """The words for the record, which names the destination already."""
        return words_of(error).removeprefix(f"{self.name}: ")

    def _state_after(self, error: Exception, archive: Archive) -> CopyState:
        """A refusal is final, and so is a lost file; everything else may be different next time."""
        if isinstance(error, RecoveryError) or not self._path(archive).exists():
            return CopyState.FAILED
        if isinstance(error, ObjectMissing | ArchiveError):
            return CopyState.PENDING
        return archive.copies[self.name].state

    def _stored(self, archive: Archive, started_ms: int) -> Copy:
        """The copy as it is there now: stored unless it is there, confirmed, opened when due."""
        is_new = not self._is_there(archive)
        if is_new:
            self._refuse_older(archive)
            with self._timed("upload"):
                source = self._path(archive)
                self._tally.sent[self.name] = 0
                self._storage.put(archive.name, source, metadata_of(outline(source)), self._sent)
        try:
            check_copy(self._storage, archive)
        except StorageDenied as error:
            if is_new:  # credentials that may only write; the destination compared what came
                log.info("backup %s is stored at %s, and not confirmed", archive.name, self.name)
                return Copy(CopyState.OK, started_ms)
            log.warning("backup %s at %s cannot be confirmed: %s", archive.name, self.name, error)
            return Copy(CopyState.UNVERIFIED, started_ms, error=self._why(error))
        copy = Copy(CopyState.OK, started_ms, verified_ms=self._replicator.clock_ms())
        log.info("backup %s is stored at %s", archive.name, self.name)
        # What went wrong before is read whole, too: a digest was right while the bytes were not.
        is_due = archive.copies[self.name].error is not None or is_to_be_opened(
            self._backups.archives(), self.name, started_ms
        )
        if is_due and self._has_key(archive):
            with self._timed("open"):
                self._open(archive)
            copy = replace(copy, opened_ms=self._replicator.clock_ms())
        return copy

    def _has_key(self, archive: Archive) -> bool:
        """Whether this node can open it: with recipients alone it only writes."""
        key_ids = outline(self._path(archive)).key_ids
        return any(key.key_id in key_ids for key in self._keys)

    def _is_there(self, archive: Archive) -> bool:
        """Whether an upload of before did all, and only its record is missing, or the answer. One
        that is damaged is stored again."""
        copy = archive.copies[self.name]
        if copy.state is CopyState.UNVERIFIED:
            return True
        try:
            check_copy(self._storage, archive)
        except (ObjectMissing, StorageDenied, ArchiveError):
            return False
        return copy.error is None or archive.name in self._unanswered

    def _refuse_older(self, archive: Archive) -> None:
        """RecoveryError when the destination has a backup of this timeline that its state does not
        come from: this one would take its place, and retention would then drop the good ones.
        Backups of other timelines are the concern of timeline_monitor.py."""
        if archive.accepts_older:
            return
        try:
            names = {listed.name for listed in self._storage.list()}
        except StorageDenied:  # credentials that may only write
            return
        names = {n for n in names if (p := parse_name(n)) and p.generation == archive.generation}
        past = past_of(self._backups.runs(), self._backups.archives())
        while (name := newer_state(archive.name, names, past)) and (
            not self._is_archive(name) or self._is_other_timeline(name, archive)
        ):
            names.remove(name)
        lost = parse_name(name) if name else None
        if lost is not None:
            raise RecoveryError(
                f"{self.name} has a backup of {rfc3339(lost.created_ms)} (generation "
                f"{lost.generation}, revision {lost.revision}) with a state that this cluster does "
                "not come from: the cluster went back",
                hint="restore that one, or keep this state: heroctl backup run --accept-older",
            )

    def _is_archive(self, name: str) -> bool:
        """Whether an object is what its name says: one file that was cut short, or forged, would
        stop all backups here."""
        try:
            return archive_at(self._storage, name) is not None
        except StorageDenied:
            return True  # nobody here can know better

    def _is_other_timeline(self, name: str, archive: Archive) -> bool:
        """Return whether a snapshot of the same generation comes from another restore."""
        try:
            theirs = read_header(self._storage, name).lineage
        except (ArchiveError, ObjectMissing, StorageDenied):
            return False
        return theirs[-1:] != outline(self._path(archive)).manifest.header.lineage[-1:]

    def _open(self, archive: Archive) -> None:
        """Fetches the copy, decrypts it and checks every record; an ArchiveError for a bad one."""
        path = self._spool_dir / f"opened-{self.name}"
        try:
            with faults(path), path.open("wb") as file:
                self._storage.get(archive.name, file, self._go_on)
            with open_archive(path, self._keys) as opened:
                opened.verify()
        finally:
            path.unlink(missing_ok=True)

    def _path(self, archive: Archive) -> Path:
        return self._folder / archive.name

    def _sent(self, count: int) -> None:
        self._go_on(count)
        self._tally.sent[self.name] += count

    def _go_on(self, _bytes: int) -> None:
        """Ends a transfer when the node is closed: it goes on after the restart."""
        if self._is_closing():
            raise Interrupted("this node is closing")

    @contextmanager
    def _timed(self, phase: str) -> Iterator[None]:
        started_s = self._clock.monotonic_s()
        yield
        self._tally.seconds[phase] = self._clock.monotonic_s() - started_s
