"""Pick the stored backups that may have writes that the cluster is missing, without any I/O.

Such a backup is a collision if it belongs to the cluster's own timeline (its backups since the last
offline restore). collisions.py reads the candidates and decides. A backup is no candidate if it was
given up, which means that an operator chose another state with a restore or `--accept-older`.

Snapshots are compared with the cluster's records of its backup runs. The records are part of the
replicated state, so a cluster whose disk was rolled back has no record of the later snapshots.
Every run raises the revision, so those snapshots have higher revisions than the recorded ones.
Change segments have no records, so they are picked by the epoch and revision in their names.
collisions.py then compares the newest one with the cluster's revision and recent writes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from ... import limits
from ...services.backup_records.backup_records import Archive, Run
from ..naming.names import ArchiveName, SegmentName, parse_archive_name, parse_segment_name
from ..naming.ownership import Owner
from ..storage.base import ListedObject

# The allowance for comparing a store's timestamps with a node's. Amazon S3 rejects signed
# requests if the two clocks differ by more than this.
SKEW_MS: Final = 900_000


@dataclass(frozen=True, slots=True)
class OwnHistory:
    """What a cluster knows about its own past.

    Attributes:
        generation: The number and the restore id of the current Raft history and its timeline.
        restored_revision: The revision at which the cluster continued after its last restore, or 0.
            That restore deliberately replaced every state with a lower revision.
        runs: The recorded backup runs, newest first.
    """

    owner: Owner
    generation: tuple[int, str]
    epoch: int
    revision: int
    restored_revision: int
    runs: Sequence[Run]
    archives: Sequence[Archive]
    now_ms: int

    def list_snapshots(self, *, only_accepted: bool = False) -> list[ArchiveName]:
        """Return the snapshots that this cluster made, or only those of `--accept-older`."""
        made = [(run.archive or "", run.accepts_older) for run in self.runs]
        # A run whose end was never recorded may not name its snapshot, so also use the records of
        # the snapshots themselves.
        made += [(archive.name, archive.accepts_older) for archive in self.archives if archive.run]
        names = {name for name, is_accepted in made if is_accepted or not only_accepted}
        return [parsed for parsed in map(parse_archive_name, names) if parsed is not None]

    def find_given_up_revision(self) -> int:
        """Return the revision up to which a restore or `--accept-older` replaced stored states."""
        accepted = self.list_snapshots(only_accepted=True)
        return max([self.restored_revision, *(snapshot.revision for snapshot in accepted)])

    def was_accepted_after(self, stored_ms: int) -> bool:
        """Return whether an operator ran `--accept-older` after `stored_ms`, allowing for skew."""
        accepted = self.list_snapshots(only_accepted=True)
        return any(stored_ms <= snapshot.created_ms + SKEW_MS for snapshot in accepted)

    def may_have_forgotten(self, snapshot: ArchiveName) -> bool:
        """Return whether this cluster may have made a snapshot, and dropped its record since.

        The cluster keeps a limited number of run records. Without this test, one of its own old
        snapshots could look like a collision and stop all backups.
        """
        return (
            len(self.runs) >= limits.BACKUP_RECORDS
            and snapshot.created_ms < self.runs[-1].started_ms
            and snapshot.revision <= self.revision
        )


def list_unknown_snapshots(
    listing: Iterable[ListedObject], own: OwnHistory
) -> list[tuple[ListedObject, ArchiveName]]:
    """Return the snapshots of this generation that are newer than those the cluster knows of.

    The highest revision comes first.
    """
    stored = [
        (listed, name)
        for listed in listing
        if (name := parse_archive_name(listed.name)) is not None
        and own.owner.owns(name)
        and name.generation == own.generation[0]
    ]
    recorded = {snapshot.content_id for snapshot in own.list_snapshots()}
    known = [name for _, name in stored if name.content_id in recorded]
    last_revision = max([own.find_given_up_revision(), *(name.revision for name in known)])
    # In an old history, `--accept-older` did not raise the revision, so a snapshot that the
    # operator gave up can still have the highest one. Compare the creation times as well, or that
    # snapshot would be reported again.
    times = (name.created_ms for name in (*known, *own.list_snapshots(only_accepted=True)))
    # Ignore times in the future. One snapshot dated by a wrong clock would hide all later ones.
    last_ms = max((time_ms for time_ms in times if time_ms <= own.now_ms), default=0)
    unknown = [
        (listed, name)
        for listed, name in stored
        if name.revision > last_revision
        and name.created_ms >= last_ms
        and not own.may_have_forgotten(name)
    ]
    return sorted(unknown, key=lambda entry: entry[1].revision, reverse=True)


def list_current_segments(
    listing: Iterable[ListedObject], own: OwnHistory
) -> list[tuple[ListedObject, SegmentName]]:
    """Return this timeline's change segments, highest revision first.

    Segments whose writes a restore or `--accept-older` has discarded are left out.
    """
    given_up_revision = own.find_given_up_revision()
    segments = [
        (listed, name)
        for listed in listing
        if (name := parse_segment_name(listed.name)) is not None
        and own.owner.cluster_id.startswith(name.cluster_id)
        and (name.generation, name.restore_id) == own.generation
        and name.epoch >= own.epoch
        and name.revision > given_up_revision
    ]
    return sorted(segments, key=lambda entry: entry[1].revision, reverse=True)
