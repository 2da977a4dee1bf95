"""One run: a verified archive in this node's data folder, and what the cluster then knows of it.

The record of a run is on a quorum before the run does anything, so that a new leader sees what the
old one had begun. Storing the archive elsewhere is the work of upload.py.

The archives at a destination get another key one after the other. Each is stored anew under the
name that its new digest gives it, and the old one is deleted only then. So it may end anywhere, and
the next run goes on: what has the keys already is left alone."""

from __future__ import annotations

import logging
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Final

from ..base.clock import Clock
from ..base.files import faults
from ..catalogue.access_control.authorization import LEADER
from ..catalogue.backup_records import Archive, Copy, CopyState, Run, RunState, with_copy
from ..catalogue.backups import Backups
from ..crypto.keys import BackupKey
from ..errors import (
    ArchiveError,
    CommandRejected,
    Damaged,
    HeroctlError,
    NotApplied,
    PartialCopy,
    StorageDenied,
    StorageError,
    StorageUnavailable,
)
from ..raft.interface import Replicator
from ..snapshot.archive import Wrapper, outline, rewrap
from .object_metadata import DIGEST, KEY_IDS, archive_of, metadata_of
from .save import Snapshots
from .storage.base import Progress, Storage, no_progress

ERROR_CHARACTERS: Final = 300  # the record of an archive has one error for each copy

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class Tally:
    """What this process counted since its start. Any thread may read it."""

    failures: Counter[tuple[str, ...]] = field(default_factory=Counter)  # by destination and reason
    seconds: dict[str, float] = field(default_factory=dict)  # the newest save, upload and opening
    sent: dict[str, int] = field(default_factory=dict)  # destination: bytes of the upload under way

    def expect(self, destinations: Iterable[str]) -> None:
        """Counts from zero what may fail there: a first failure that begins a series is no rise."""
        kinds = (StorageError, StorageDenied, StorageUnavailable, PartialCopy)
        for destination, kind in product(destinations, kinds):
            self.failures[destination, kind.reason] += 0

    def failed(self, destination: str, error: Exception) -> None:
        """One more failure."""
        self.failures[destination, getattr(error, "reason", "defect")] += 1


class Runner:
    """Does the runs of one node, one after the other. One thread."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        snapshots: Snapshots,
        clock: Clock,
        tally: Tally,
        *,
        node: str,
        spool_dir: Path,
        local: Storage,
        destinations: Sequence[str],
        prepare: Callable[[Run], None] = lambda _: None,
    ) -> None:
        """`local` keeps the archives of this node, `destinations` are the names of the others.
        `prepare` is called before each snapshot."""
        self._prepare = prepare
        self._replicator = replicator
        self._backups = backups
        self._snapshots = snapshots
        self._clock = clock
        self._tally = tally
        self._node = node
        self._spool_dir = spool_dir
        self._local = local
        self._destinations = destinations
        tally.expect(destinations)

    @property
    def key_ids(self) -> str:
        """The keys that this node encrypts for, in the form of `Run.key_ids`."""
        return self._snapshots.key_ids

    def begin(self, asked: Run, *, is_new: bool) -> Run:
        """The run as it is known to a quorum from now on. CommandRejected conflict when somebody
        else was faster, NotApplied without a quorum."""
        run = replace(
            asked,
            state=RunState.RUNNING,
            started_ms=self._replicator.clock_ms(),
            node=self._node,
            member=self._replicator.status().member_id,
            key_ids=self.key_ids,
        )
        self._backups.put_run(run, None if is_new else asked)
        return run

    def finish(self, run: Run) -> Run:
        """The run with its archive, or with what went wrong; both are on record."""
        started_s = self._clock.monotonic_s()
        try:
            archive, warning = self._save(run)
        except Exception as error:
            # Also what a hook of an extension raised: whatever it is, there is no backup.
            self._tally.failed(self._local.name, error)
            why, is_defect = words_of(error), not isinstance(error, HeroctlError)
            log.exception("backup failed: %s", why, exc_info=is_defect)
            reason = getattr(error, "reason", HeroctlError.reason)
            return self._end(run, replace(run, state=RunState.FAILED, error=why, reason=reason))
        self._tally.seconds["save"] = self._clock.monotonic_s() - started_s
        log.info("backup saved: %s, %d bytes", archive.name, archive.size_bytes)
        done = replace(run, state=RunState.DONE, archive=archive.name, error=warning)
        return self._end(run, done)

    def _save(self, run: Run) -> tuple[Archive, str | None]:
        """The archive, and what it had to leave out."""
        self._prepare(run)
        path = self._spool_dir / f"backup-{run.name}"
        try:
            actor = replace(LEADER, name=run.by) if run.by else LEADER  # for the audit log
            saved = self._snapshots.save(path, overwrite=True, actor=actor)
            now_ms = self._replicator.clock_ms()
            archive = store_here(path, run, self._local, self._destinations, now_ms)
        finally:
            path.unlink(missing_ok=True)
        # Before the run is done: were this node lost between the two, nobody would store copies.
        self._backups.change_archive(archive.name, lambda _: archive)
        return archive, saved.warning and saved.warning[:ERROR_CHARACTERS]

    def _end(self, run: Run, ended: Run) -> Run:
        """Puts on record how the run ended, and when."""
        ended = replace(ended, ended_ms=self._replicator.clock_ms())
        try:
            self._backups.put_run(ended, run)
        except (CommandRejected, NotApplied) as refusal:
            # The next leader gave it up and has begun anew, or will; an archive stays one.
            log.warning("the end of backup run %s is not on record: %s", run.name, refusal)
        return ended


def store_here(
    path: Path, run: Run, local: Storage, destinations: Iterable[str], now_ms: int
) -> Archive:
    """The record of the archive in the file `path`, which `run` made and `local` has now, this
    node's folder. Once it is kept, the node stores the archive at `destinations`."""
    found = outline(path)
    archive = replace(archive_of(found), accepts_older=run.accepts_older, run=run.name)
    local.put(archive.name, path, metadata_of(found))
    check_copy(local, archive)
    copies = {name: Copy(CopyState.PENDING, now_ms) for name in destinations}
    copies[local.name] = Copy(CopyState.OK, now_ms, verified_ms=now_ms)
    return replace(archive, copies=copies)


def check_copy(storage: Storage, archive: Archive) -> None:
    """Nothing when the destination says that it has the archive, with its size and digest."""
    head = storage.head(archive.name)
    found = (head.size_bytes, head.metadata.get(DIGEST))
    if found != (archive.size_bytes, archive.sha256):
        raise Damaged(
            f"{storage.name}: {archive.name} has {found[0]} bytes and the digest {found[1]}, "
            f"not {archive.size_bytes} and {archive.sha256}"
        )


def note_copy(backups: Backups, name: str, place: str, copy: Copy) -> None:
    """Puts the state of a copy on record, unless the archive was forgotten meanwhile."""
    try:
        backups.change_archive(name, partial(with_copy, place, copy))
    except HeroctlError as error:  # without a quorum; whoever looks next sees the same
        log.warning("the copy of %s at %s is not on record: %s", name, place, error)


def words_of(error: Exception) -> str:
    """What went wrong and what to do, short enough for a record."""
    hint = getattr(error, "hint", None)
    text = str(error) or type(error).__name__
    return (f"{text}; {hint}" if hint else text)[:ERROR_CHARACTERS]


def rewrap_object(
    storage: Storage,
    name: str,
    keys: Sequence[BackupKey],
    wrappers: Sequence[Wrapper],
    progress: Progress = no_progress,
) -> str | None:
    """The new name of an archive that exactly `wrappers` open from now on; None when that was so.

    One of `keys` opens it as it is. Raises StorageError, and what snapshot.rewrap() does.
    """
    told = storage.head(name).metadata.get(KEY_IDS, "")
    if set(told.split(",")) == {wrapper.key_id for wrapper in wrappers}:
        return None
    with tempfile.TemporaryDirectory(prefix="heroctl-") as folder:
        path = Path(folder) / name
        with faults(path), path.open("wb") as sink:
            storage.get(name, sink, progress)
        try:
            saved = rewrap(path, keys, wrappers)
        except ArchiveError as error:
            told = error.message.replace(str(path), f"{storage.name}/{name}")
            raise type(error)(told, hint=error.hint) from error
        if saved is None:
            return None  # somebody copied it there without what stands beside it
        found = outline(path)
        new = archive_of(found)
        storage.put(new.name, path, metadata_of(found), progress)
    check_copy(storage, new)
    storage.delete(name)
    return new.name
