"""Build and parse the names of snapshots and change segments at a destination.

Names carry enough to plan retention from a listing; before anything is deleted, the object's own
metadata must agree with its name. Segment names sort by cluster and then by revision, so a listing
can start at any revision.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from ...base.deferred import LazyPattern, dataclass
from ...values.timeline_ids import shorten_id

if TYPE_CHECKING:
    from ...snapshot.change_segment import SegmentHeader

VERSION_SEPARATOR: Final = (
    "?versionId="  # Separates an object's name from the id of one of its versions.
)
_TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
_ARCHIVE_NAME: Final = LazyPattern(
    r"heroctl-(?P<cluster>[A-Za-z0-9._-]{1,63})-(?P<created>\d{8}T\d{6}Z)"
    r"-g(?P<generation>\d{1,10})-r(?P<revision>\d{1,18})-(?P<id>[0-9a-f]{12})-(?P<digest>[0-9a-f]{8})"
    r"\.tar\.gz",
    re.ASCII,
)
# A move marker is named like a snapshot of the state at the move, except for its end.
_MOVE_MARKER_SUFFIX: Final = ".moved"
_NO_DIGEST: Final = "00000000"
_NO_DIGEST_SUFFIX: Final = f"-{_NO_DIGEST}.tar.gz"
_SEGMENT_DIGEST_DIGITS: Final = 16
_SEGMENT_NAME: Final = LazyPattern(
    r"heroctl-(?P<id>[0-9a-f]{12})-r(?P<revision>\d{12,18})-after-(?P<after>\d{12,18})"
    r"-g(?P<generation>\d{1,10})-(?P<restore_id>[0-9A-Za-z-]{1,64})-e(?P<epoch>\d{1,10})"
    r"-(?P<digest>[0-9a-f]{16})\.piece",
    re.ASCII,
)
SKIP_MARKER_PREFIX: Final = "skipped-"  # This sorts after the names of all change segments.
_SKIP_MARKER_NAME: Final = LazyPattern(
    SKIP_MARKER_PREFIX + r"(?P<timeline>[0-9a-f]{12}-g\d{1,10}-.+)"
    r"-r(?P<revision>\d{12,18})-after-(?P<after>\d{12,18})",
    re.ASCII,
)


@dataclass(frozen=True, slots=True)
class ArchiveName:
    """The fields in a snapshot's object name.

    `cluster_id` and `sha256` hold only the first 12 and 8 hex digits.
    """

    cluster: str
    cluster_id: str
    generation: int
    revision: int
    created_ms: int
    sha256: str

    @property
    def state(self) -> tuple[int, int]:
        """The generation and revision, which order states independently of the clock."""
        return self.generation, self.revision

    @property
    def content_id(self) -> tuple[object, ...]:
        """The identity of the snapshot's content, which rewrapping does not change."""
        return self.cluster_id, self.generation, self.revision, self.created_ms


def is_same_snapshot(name: str, other: str) -> bool:
    """Return whether two names are of one snapshot, which may have been rewrapped."""
    first = parse_archive_name(name)
    second = parse_archive_name(other)
    if first is None or second is None or VERSION_SEPARATOR in name + other:
        return False
    return first.content_id == second.content_id


def build_archive_name(
    cluster: str, cluster_id: str, generation: int, revision: int, created_ms: int, sha256: str
) -> str:
    """Return a snapshot's unique object name, which is the same at every destination.

    The names of one cluster sort by time.
    """
    created = datetime.fromtimestamp(created_ms // 1000, tz=UTC).strftime(_TIME_FORMAT)
    return (
        f"heroctl-{cluster}-{created}-g{generation}-r{revision}"
        f"-{shorten_id(cluster_id)}-{sha256[:8]}"
        ".tar.gz"
    )


def strip_version(name: str) -> str:
    """Return an object name without its version id suffix, if it has one."""
    return name.partition(VERSION_SEPARATOR)[0]


def strip_digest(name: str) -> str:
    """Return the start of a snapshot's name, which a rewrap does not change."""
    match = _ARCHIVE_NAME.fullmatch(name)
    return name if match is None else name[: match.start("digest")]


def parse_archive_name(name: str) -> ArchiveName | None:
    """Parse the name of a snapshot object or version, or return None if it is not one."""
    match = _ARCHIVE_NAME.fullmatch(strip_version(name))
    if match is None:
        return None
    try:
        created = datetime.strptime(match["created"], _TIME_FORMAT).replace(tzinfo=UTC)
    except ValueError:  # The date does not exist, such as February 30.
        return None
    return ArchiveName(
        cluster=match["cluster"],
        cluster_id=match["id"],
        generation=int(match["generation"]),
        revision=int(match["revision"]),
        created_ms=int(created.timestamp()) * 1000,
        sha256=match["digest"],
    )


def build_move_marker_name(
    cluster: str, cluster_id: str, generation: int, revision: int, moved_ms: int
) -> str:
    """Return the name of the empty object which says that a cluster has left a destination."""
    name = build_archive_name(cluster, cluster_id, generation, revision, moved_ms, _NO_DIGEST)
    return name.removesuffix(_NO_DIGEST_SUFFIX) + _MOVE_MARKER_SUFFIX


def parse_move_marker(name: str) -> ArchiveName | None:
    if not name.endswith(_MOVE_MARKER_SUFFIX):
        return None
    return parse_archive_name(name.removesuffix(_MOVE_MARKER_SUFFIX) + _NO_DIGEST_SUFFIX)


@dataclass(frozen=True, slots=True)
class SegmentName:
    """The fields in a change segment's object name.

    The segment holds the revisions greater than `after`, up to `revision`. `cluster_id` and
    `sha256`, the digest of the whole file, hold only the first 12 and 16 hex digits. `generation`
    and `restore_id` are the last entry of the lineage.
    """

    cluster_id: str
    generation: int
    restore_id: str
    epoch: int
    after: int
    revision: int
    sha256: str


def build_segment_name(head: SegmentHeader, sha256: str) -> str:
    """Return a change segment's unique object name, which is the same at every destination."""
    generation, restore_id = head.lineage[-1]
    return (
        f"heroctl-{shorten_id(head.cluster_id)}-r{head.revision:012}-after-{head.after:012}"
        f"-g{generation}-{restore_id}-e{head.epoch}-{sha256[:_SEGMENT_DIGEST_DIGITS]}.piece"
    )


def segment_listing_marker(cluster_id: str, revision: int = 0) -> str:
    """Return a listing marker that sorts just after the cluster's segments up to `revision`."""
    return f"heroctl-{shorten_id(cluster_id)}-r{revision:012}~"


def parse_segment_name(name: str) -> SegmentName | None:
    """Parse the name of a change segment object, or return None if it is not one."""
    match = _SEGMENT_NAME.fullmatch(name)
    if match is None or int(match["after"]) >= int(match["revision"]):
        return None
    return SegmentName(
        cluster_id=match["id"],
        generation=int(match["generation"]),
        restore_id=match["restore_id"],
        epoch=int(match["epoch"]),
        after=int(match["after"]),
        revision=int(match["revision"]),
        sha256=match["digest"],
    )


@dataclass(frozen=True, slots=True)
class SkipMarker:
    """An object which says that the changes above `after`, up to `revision`, were never uploaded.

    Without it, a period without continuous backup would look like lost segments. `after` is 0 if
    the cluster did not know where the earlier segments at the destination end.
    """

    timeline: str
    after: int
    revision: int

    @property
    def name(self) -> str:
        """The name of the object, which is stored with the change segments."""
        return f"{SKIP_MARKER_PREFIX}{self.timeline}-r{self.revision:012}-after-{self.after:012}"


def parse_skip_marker(name: str) -> SkipMarker | None:
    match = _SKIP_MARKER_NAME.fullmatch(name)
    if match is None:
        return None
    return SkipMarker(match["timeline"], int(match["after"]), int(match["revision"]))
