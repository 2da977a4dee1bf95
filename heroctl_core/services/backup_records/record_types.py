"""The types of the internal records that declarations.py declares. This module does no I/O.

Field names are part of the stored format. The types of the public history are in backup_records.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field, replace
from typing import Final, NotRequired, TypedDict

from ...base.deferred import dataclass
from .backup_records import ADDED_LATER

EXPECTED_FOR_MS: Final = 7 * 24 * 3600 * 1000
_USUAL_SIZE: Final = 3  # Assumed if neither the backup nor `raft.peers` gives the former size.


@dataclass(frozen=True, slots=True)
class MissedWrites:
    """What a restore knew about the backups, and what was found at the destinations afterwards.

    Attributes:
        cluster_name: The name of the cluster whose state was restored.
        cluster_id: The first twelve digits of that cluster's id.
        epoch: The epoch that the restore started.
        restored: The revision of the restored state.
        continued: The revision at which the restored cluster continued.
        seen: The highest revision that the restore listed, by generation.
        is_continuous: Whether that cluster stored change segments.
        checked: The highest missed revision at each destination that was listed since, or 0.
    """

    cluster_name: str
    cluster_id: str
    epoch: int
    restored: int
    continued: int
    seen: Mapping[str, int]
    is_continuous: bool
    checked: Mapping[str, int] = field(default_factory=dict)

    def is_missed(self, generation: int, revision: int) -> bool:
        """Return whether a stored state is from before the restore, and was unknown to it."""
        return max(self.restored, self.seen.get(str(generation), 0)) < revision < self.continued

    @property
    def last_revision(self) -> int:
        """The highest missed revision that was found, or 0."""
        return max(self.checked.values(), default=0)

    def apply_restore(self, cluster_id: str, revision: int) -> MissedWrites:
        """Return the record after a later restore of this state, which may bring writes back.

        Those writes need not have been found yet.
        """
        is_same_cluster = cluster_id.startswith(self.cluster_id)
        if is_same_cluster and max(self.restored, self.last_revision) <= revision < self.continued:
            return replace(self.settle(), restored=revision)
        return self

    def settle(self) -> MissedWrites:
        """Return the record without its findings, which were restored or given up."""
        restored = max(self.restored, self.last_revision)
        return replace(self, restored=restored, checked=dict.fromkeys(self.checked, 0))

    def describe(self) -> str | None:
        """Describe the missed writes that were found, or return None if there are none."""
        revision, name = max(((r, name) for name, r in self.checked.items()), default=(0, ""))
        if not revision:
            return None
        return (
            f"{name} has writes that this cluster lacks: it was restored to revision "
            f"{self.restored}, and {name} has revision {revision}; to see them: "
            f"heroctl snapshot diff --before {revision + 1:d} live"
        )


@dataclass(frozen=True, slots=True)
class DestinationUrls:
    """The URLs that the backup records describe.

    Attributes:
        url_ids: The result of `compute_url_id`, by destination.
        is_changing: Whether the leader is moving records, so that none can be relied on.
    """

    url_ids: Mapping[str, str]
    is_changing: bool = False


@dataclass(frozen=True, slots=True)
class PassProgress:
    """The position of a pass over the recovery window.

    Attributes:
        started_ms: When the pass started.
        read_ms: When the last round read objects.
        wait_s: How long after that the next round may read.
        revision: The revision of the last object that was read, or None if the pass is complete.
        name: The name of that object.
        newest_revision: The revision of the newest segment that this pass has read.
        newest_snapshot: The name of the newest snapshot that this pass has read.
        unreadable: An object of the latest state whose download failed. A new leader must try it
            too, or it would count the destination again.
    """

    started_ms: int
    read_ms: int = 0
    wait_s: int = 0
    revision: int | None = None
    name: str = ""
    newest_revision: int = field(default=0, metadata={ADDED_LATER: True})
    newest_snapshot: str = field(default="", metadata={ADDED_LATER: True})
    unreadable: str = field(default="", metadata={ADDED_LATER: True})


@dataclass(frozen=True, slots=True)
class EarlyDeletion:
    """The last snapshot that a node deleted from its own directory to free space, and when."""

    snapshot: str
    time_ms: int


@dataclass(frozen=True, slots=True)
class PolicyAge:
    """For how long, as of `time_ms`, one retention `policy` has applied to verified snapshots.

    `follows_pause` means that only a pause in the backups has restarted the count.
    """

    policy: str
    time_ms: int
    age_ms: int
    follows_pause: bool = False


@dataclass(frozen=True, slots=True)
class FormerSize:
    """The record that exists from a restore until the cluster has its former size again.

    Attributes:
        members: The number of members before the restore, or None if it is unknown.
        restored_ms: The state's time at the restore.
    """

    members: int | None
    restored_ms: int

    def count_expected_members(self, configured_peers: int, time_ms: int) -> int:
        """Return the size up to which the cluster may grow without an alert at `time_ms`."""
        if time_ms - self.restored_ms > EXPECTED_FOR_MS:
            return 0
        if self.members is not None:
            return self.members
        return configured_peers + 1 if configured_peers else _USUAL_SIZE


class FlushRequest(TypedDict):
    """A request to store the changes up to `requested`. The leader answers with `revision`.

    The leader raises `progress` while it lists a destination that awaits its first snapshot.
    """

    requested: int
    revision: int | None
    progress: NotRequired[int]


class RestoreOrigin(TypedDict):
    """The restore that started `epoch`: a forced bootstrap, or one from the cluster `source`.

    An automatic recovery records that no write has been lost since `intact_epoch` began, and that
    the writes which were lost before had been made by `lost_until_ms`.
    """

    epoch: int
    forced: NotRequired[bool]
    source: NotRequired[str]
    intact_epoch: NotRequired[int]
    lost_until_ms: NotRequired[int]


class ReplacedTimelines(TypedDict):
    """The highest revision that `timeline` has given up, by the id of the abandoned timeline."""

    timeline: str
    epoch: int
    replaces: dict[str, int]


class ConflictRecord(TypedDict):
    """Why `restore --latest` would not select this cluster."""

    text: str
    holds_retention: bool


class CollisionRecord(TypedDict):
    """A stored state that the cluster is missing, and the epoch in which it was found."""

    text: str
    stored_ms: int
    restore_id: str
    epoch: int


class EarlierClusterRecord(TypedDict):
    """The cluster over whose backups this one started empty."""

    name: str
    cluster_id: str
    stored_ms: int


class DeletionMarker(TypedDict):
    """A snapshot that an operator is deleting."""

    destination: str
    name: str


class DirectoryVisibility(TypedDict):
    """Whether a node finds the newest snapshot in a directory destination."""

    sees: bool


class ConfigDigest(TypedDict):
    """The digest of a node's backup configuration."""

    digest: str


@dataclass(frozen=True, slots=True)
class FormerDestination:
    """A destination that the cluster has left, and that has no move marker yet.

    Attributes:
        name: Its name in the former configuration.
        marker: The name of the marker.
        sealed: Its encrypted settings. They are unknown if the move took effect through a restart.
        problem: Why the marker could not be stored, or None before the first failure.
        has_new_kit: Whether an operator has confirmed a recovery kit since the move.
    """

    name: str
    marker: str = ""
    sealed: str = ""
    problem: str | None = None
    has_new_kit: bool = False


class KeyCopy(TypedDict):
    """An operator's confirmation of having a copy of a backup key."""

    copied_at: str
    by: str


class Resealed(TypedDict):
    """The revision at which nothing was left to seal with `key_id`."""

    key_id: str
    revision: int


class TrustingTokens(TypedDict):
    """The tokens whose clients trust the CA of `key_id`."""

    key_id: str
    accessors: list[str]


class KnownMembers(TypedDict):
    """The ids of the known members, and when the unexpected ones joined, by name.

    `notified_by` has the id of the member that announced each join, by name and then by channel.
    """

    ids: list[str]
    joined_ms: dict[str, int]
    notified_by: NotRequired[dict[str, dict[str, str]]]


class FileReport(TypedDict):
    """The files of its configuration that a node of release `version` cannot read.

    `shared` is the digest of the shared configuration that it examined, if that names files.
    """

    warnings: list[str]
    shared: str
    version: str


class StartedTest(TypedDict):
    """A scheduled restore test without a result, and the id and name of the member that runs it."""

    member: str
    node: str
    started_ms: int
    scheduled_ms: int


class HostingMember(TypedDict):
    """The member that is hosting a restore test for another cluster."""

    member: str


class ModeStart(TypedDict):
    """When the cluster was paused, or became a rehearsal."""

    since_ms: int


class Milestone(TypedDict):
    """An event that happened at `revision`, or else when its record was written."""

    revision: NotRequired[int]
