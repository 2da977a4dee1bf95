"""What is at a destination, beside what the cluster remembers of it.

The objects are the truth, the records in the replicated state are a note of it: they are bounded,
are in no archive, and are made again from any destination. A note alone would drift away from what
is there, and nobody would hear that a copy was lost. From both follows whether the rule 3-2-1
holds: three copies, on two media, one of them offsite."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from shutil import disk_usage
from tempfile import TemporaryDirectory, TemporaryFile, gettempdir
from typing import Any, Final

from .. import limits
from ..base.clock import rfc3339
from ..base.files import faults
from ..base.formatting import counted
from ..catalogue.backup_records import LOCAL, Archive, Copy, CopyState
from ..catalogue.backups import Backups
from ..config import model
from ..crypto.keys import BackupKey
from ..errors import ArchiveError, ObjectMissing
from ..snapshot.archive import open_archive, outline
from .names import NamedArchive, parse_name, without_version
from .object_metadata import archive_of, read_metadata
from .storage.base import Head, Listed, Storage
from .storage.sources import fetch

# The rest is room for new runs: the record that was written first goes when there are too many.
_ADOPTED: Final = limits.BACKUP_RECORDS // 2
STALE: Final = "stale"  # the copy is whole, but of a node without a quorum: writes may be missing
_COPIES, _MEDIA = 3, 2
_MEDIA_OF: Final = {"local": "disk", "s3": "object store"}


def is_there(copy: Copy) -> bool:
    """Whether the copy is stored, as far as the cluster remembers."""
    return copy.state in (CopyState.OK, CopyState.UNVERIFIED)


@dataclass(frozen=True, slots=True)
class Found:
    """An archive by its name, and how its copies are, by destination."""

    name: str
    says: NamedArchive
    size_bytes: int
    copies: Mapping[str, CopyState]

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return {
            "name": self.name,
            "cluster": self.says.cluster,
            "created_at": rfc3339(self.says.created_ms),
            "generation": self.says.generation,
            "revision": self.says.revision,
            "size_bytes": self.size_bytes,
            "copies": {place: str(state) for place, state in self.copies.items()},
        }


def archives_at(storage: Storage) -> dict[str, Listed]:
    """Every archive there, of any cluster, by name."""
    return {listed.name: listed for listed in storage.list() if parse_name(listed.name)}


def merged(archives: Iterable[Archive], looked: Mapping[str, Mapping[str, Listed]]) -> list[Found]:
    """Every archive once, the newest first: as it was seen at the destinations in `looked`, and as
    it is on record elsewhere. What nobody remembers is unverified; what is there in the place of a
    copy that is still to be stored, as a damaged one, does not count."""
    copies: dict[str, dict[str, CopyState]] = {}
    sizes = {}
    for archive in archives:
        sizes[archive.name] = archive.size_bytes
        states = copies[archive.name] = {n: copy.state for n, copy in archive.copies.items()}
        for place, there in looked.items():
            if archive.name not in there and place in states and is_there(archive.copies[place]):
                states[place] = CopyState.MISSING
    for place, there in looked.items():
        for name, listed in there.items():
            sizes.setdefault(name, listed.size_bytes)
            states = copies.setdefault(name, {})
            if states.get(place) not in (CopyState.OK, CopyState.PENDING):
                states[place] = CopyState.UNVERIFIED
    found = [
        Found(name, says, sizes[name], states)
        for name, states in copies.items()
        if (says := parse_name(name)) is not None
    ]
    return sorted(found, key=lambda each: each.says.created_ms, reverse=True)


@dataclass(frozen=True, slots=True)
class Difference:
    """Names of archives that are on record and not there, and that are there and not on record."""

    missing: tuple[str, ...]
    orphans: tuple[str, ...]


def compare(archives: Iterable[Archive], place: str, there: Iterable[str]) -> Difference:
    """What the records of a destination have wrong; `there` are the cluster's archives at it."""
    names = set(there)
    copies = {a.name: a.copies[place] for a in archives if place in a.copies}
    lost = {name for name, copy in copies.items() if copy.state is CopyState.MISSING}
    return Difference(
        missing=tuple(n for n, copy in copies.items() if is_there(copy) and n not in names),
        orphans=tuple(n for n in names if n not in copies or n in lost),
    )


def reconcile(backups: Backups, storage: Storage, cluster_id: str, now_ms: int) -> Difference:
    """What was wrong in the records of a destination, and is right now; of orphans the newest."""
    archives = backups.archives()  # before the listing: what is stored meanwhile is not missing
    there = {
        name: says.created_ms
        for name in archives_at(storage)
        if (says := parse_name(name)) and says.cluster_id == cluster_id[:12]
    }
    found = compare(archives, storage.name, there)
    renamed = _renamed(found.missing, there)
    for archive in reversed(archives):
        if new := renamed.get(archive.name):
            _rename(backups, storage, archive, new, now_ms)
    for name in found.missing:
        if name not in renamed:
            backups.change_archive(name, lambda kept: _lost(kept, storage.name, now_ms))
    room = max(_ADOPTED - len(archives), 0)
    known = {archive.name for archive in archives}
    orphans = sorted({*found.orphans} - {*renamed.values()}, key=there.__getitem__, reverse=True)
    unknown = [name for name in orphans if name not in known][:room]
    for name in (*(name for name in orphans if name in known), *reversed(unknown)):
        orphan = archive_at(storage, name)
        if orphan is not None and orphan.cluster_id == cluster_id:
            _note(backups, orphan, storage.name, Copy(CopyState.UNVERIFIED, now_ms))
    return found


def _renamed(missing: Iterable[str], there: Iterable[str]) -> dict[str, str]:
    """Old and new names of the archives that got another key, and so another digest."""
    new = {says.saved: name for name in there if (says := parse_name(name))}
    named = ((name, parse_name(name)) for name in missing)
    return {name: new[says.saved] for name, says in named if says and says.saved in new}


def _rename(backups: Backups, storage: Storage, old: Archive, new: str, now_ms: int) -> None:
    """Keeps an archive's copy on record under its new name, as good as it was."""
    copy = replace(old.copies[storage.name], tried_ms=now_ms, opened_ms=None)
    found = archive_at(storage, new)
    if found is not None and found.cluster_id == old.cluster_id:
        made = replace(found, run=old.run, accepts_older=old.accepts_older)
        _note(backups, made, storage.name, copy)
    backups.change_archive(old.name, lambda kept: without_copy(kept, storage.name))
    for run in backups.runs():
        if run.archive == old.name:
            backups.put_run(replace(run, archive=new), run)


def without_copy(archive: Archive | None, place: str) -> Archive | None:
    """The record when a copy was deleted on purpose; none when no other is stored. Copies that
    the deleted file was still needed for will never be."""
    if archive is None:
        return None
    left = {name: copy for name, copy in archive.copies.items() if name != place}
    if not any(name.startswith(LOCAL) for name in left):
        left = {name: copy for name, copy in left.items() if copy.state is not CopyState.PENDING}
    return replace(archive, copies=left) if any(map(is_there, left.values())) else None


def _lost(archive: Archive | None, place: str, now_ms: int) -> Archive | None:
    """The record with the copy missing, unless it was deleted on purpose meanwhile."""
    if archive is None or place not in archive.copies:
        return archive
    copy = replace(archive.copies[place], state=CopyState.MISSING, tried_ms=now_ms)
    return replace(archive, copies={**archive.copies, place: copy})


def _note(backups: Backups, archive: Archive, place: str, copy: Copy) -> None:
    """Puts a copy on record that was found; the archive too, when nobody remembers it."""

    def changed(kept: Archive | None) -> Archive:
        known = kept or archive
        return replace(known, copies={**known.copies, place: copy})

    backups.change_archive(archive.name, changed)


def archive_at(storage: Storage, name: str) -> Archive | None:
    """What an object says that it is; None when it is gone, cut short, or not ours."""
    try:
        head = storage.head(name)
    except ObjectMissing:
        return None
    archive = described(storage, name, head)
    return archive if archive is not None and archive.size_bytes == head.size_bytes else None


def described(storage: Storage, name: str, head: Head) -> Archive | None:
    """What the metadata of an object say that it is; None when it is not ours. One that somebody
    copied without them is fetched, if there is ample room: its manifest says the same."""
    if any(key.lower() == "cluster-id" for key in head.metadata):
        return read_metadata(name, head.metadata)
    if head.size_bytes > disk_usage(gettempdir()).free // 2:  # a node may live on that disk
        return None
    with faults(gettempdir()), TemporaryFile() as copy:
        storage.get(name, copy)
        copy.flush()
        try:
            archive = archive_of(outline(copy.fileno()))
        except ArchiveError:
            return None
    return archive if archive.name == without_version(name) else None


def why_unopened(storage: Storage, name: str, keys: Sequence[BackupKey]) -> str | None:
    """Why an object is no backup that one of `keys` opens, whatever its name and metadata say; None
    when it is one. Anybody who may write there can give those."""
    with TemporaryDirectory(prefix="heroctl-") as folder:
        path = Path(folder) / "copy"
        try:
            fetch(storage, name, storage.head(name), path)
            with open_archive(path, keys) as archive:
                archive.verify()
        except (ArchiveError, ObjectMissing) as error:
            return f"{name}, which should have the same, cannot be opened: {error.message}"
    return None


@dataclass(frozen=True, slots=True)
class Place:
    """Where copies are kept, as the rule sees it."""

    medium: str
    offsite: bool


def places_of(storages: Iterable[model.Storage]) -> dict[str, Place]:
    """The configured destinations, by name."""
    return {s.name: Place(s.medium or _MEDIA_OF[s.type], s.offsite) for s in storages}


@dataclass(frozen=True, slots=True)
class Coverage:
    """The copies of one archive: their states by place, and what the rule lacks."""

    archive: Archive
    copies: Mapping[str, str]
    lacks: tuple[str, ...]

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        archive = self.archive
        return {
            "name": archive.name,
            "created_at": rfc3339(archive.created_ms),
            "generation": archive.generation,
            "revision": archive.revision,
            "size_bytes": archive.size_bytes,
            "copies": dict(self.copies),
            "unread": [name for name, copy in archive.copies.items() if copy.is_unread],
            "errors": {name: copy.error for name, copy in archive.copies.items() if copy.error},
            "lacks": list(self.lacks),
        }


def snapshots_of(archives: Iterable[Archive]) -> list[Archive]:
    """Each snapshot once, with all its copies: where some of them got another key, they have a name
    and a record of their own."""
    found: dict[object, Archive] = {}
    for archive in archives:
        says = parse_name(archive.name)
        key = archive.name if says is None else says.saved
        other = found.get(key, archive)
        good = {name: c for name, c in other.copies.items() if c.state is CopyState.OK}
        found[key] = replace(other, copies={**other.copies, **archive.copies, **good})
    return list(found.values())


def cover(archive: Archive, places: Mapping[str, Place]) -> Coverage:
    """How an archive is kept. The folders of nodes count as disks; a destination that is no longer
    configured does not count: nobody would find the copy there."""
    here = {name: Place("disk", False) for name in archive.copies if name.startswith(LOCAL)}
    known = here | dict(places)
    copies = {name: _state(archive, name) for name in known}
    good = [known[name] for name, state in copies.items() if state == CopyState.OK]
    media = {place.medium for place in good}
    lacks = []
    if len(good) < _COPIES:
        lacks.append(f"{len(good)} of {_COPIES} copies")
    if len(media) < _MEDIA:
        lacks.append(f"{counted(len(media), 'medium', 'media')} of {_MEDIA}")
    if not any(place.offsite for place in good):
        lacks.append("no copy offsite")
    return Coverage(archive, copies, tuple(lacks))


def _state(archive: Archive, place: str) -> str:
    copy = archive.copies.get(place)
    if copy is None:
        return CopyState.MISSING
    return STALE if archive.stale and copy.state is CopyState.OK else copy.state
