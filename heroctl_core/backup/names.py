"""Build and parse the names of snapshots and change segments at a destination.

Names carry enough to plan retention from a listing; before anything is deleted, the object's own
metadata must agree with its name. Segment names sort by cluster and then by revision, so a listing
can start at any revision.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ..snapshot.change_segment import PieceHead

VERSION: Final = "?versionId="  # what follows it is the id that the store gave a former version
_TIME: Final = "%Y%m%dT%H%M%SZ"
_NAME: Final = re.compile(
    r"heroctl-(?P<cluster>[A-Za-z0-9._-]{1,63})-(?P<created>\d{8}T\d{6}Z)"
    r"-g(?P<generation>\d{1,10})-r(?P<revision>\d{1,18})-(?P<id>[0-9a-f]{12})-(?P<digest>[0-9a-f]{8})"
    r"\.tar\.gz",
    re.ASCII,
)
_DIGITS: Final = 16
_PIECE_NAME: Final = re.compile(
    r"heroctl-(?P<id>[0-9a-f]{12})-r(?P<revision>\d{12,18})-after-(?P<after>\d{12,18})"
    r"-g(?P<generation>\d{1,10})-(?P<restore_id>[0-9A-Za-z-]{1,64})-e(?P<epoch>\d{1,10})"
    r"-(?P<digest>[0-9a-f]{16})\.piece",
    re.ASCII,
)


@dataclass(frozen=True, slots=True)
class NamedArchive:
    """What a name says. `cluster_id` and `sha256` are the first 12 and 8 hex digits."""

    cluster: str
    cluster_id: str
    generation: int
    revision: int
    created_ms: int
    sha256: str

    @property
    def state(self) -> tuple[int, int]:
        """How far the state in it had come, whatever the clock said."""
        return self.generation, self.revision

    @property
    def saved(self) -> tuple[object, ...]:
        """What is in it; equal for an archive and what became of it under another key."""
        return self.cluster_id, self.generation, self.revision, self.created_ms


def archive_name(
    cluster: str, cluster_id: str, generation: int, revision: int, created_ms: int, sha256: str
) -> str:
    """Unique for each archive, sorted by time within a cluster, the same at every destination."""
    created = datetime.fromtimestamp(created_ms // 1000, tz=UTC).strftime(_TIME)
    return (
        f"heroctl-{cluster}-{created}-g{generation}-r{revision}-{cluster_id[:12]}-{sha256[:8]}"
        ".tar.gz"
    )


def without_version(name: str) -> str:
    """The name that an object has, or had when this was its version."""
    return name.partition(VERSION)[0]


def parse_name(name: str) -> NamedArchive | None:
    """What the name of an object says, also of a version; None for one that we did not give."""
    found = _NAME.fullmatch(without_version(name))
    if found is None:
        return None
    try:
        created = datetime.strptime(found["created"], _TIME).replace(tzinfo=UTC)
    except ValueError:  # 30 February
        return None
    return NamedArchive(
        cluster=found["cluster"],
        cluster_id=found["id"],
        generation=int(found["generation"]),
        revision=int(found["revision"]),
        created_ms=int(created.timestamp()) * 1000,
        sha256=found["digest"],
    )


@dataclass(frozen=True, slots=True)
class PieceName:
    """What a name says: the piece has what came above the revision `after`, up to `revision`.
    `cluster_id` and `sha256`, of the whole file, are the first 12 and 16 hex digits; `generation`
    and `restore_id` the end of the lineage."""

    cluster_id: str
    generation: int
    restore_id: str
    epoch: int
    after: int
    revision: int
    sha256: str


def piece_name(head: PieceHead, sha256: str) -> str:
    """Unique for each piece, and the same at every destination."""
    generation, restore_id = head.lineage[-1]
    return (
        f"heroctl-{head.cluster_id[:12]}-r{head.revision:012}-after-{head.after:012}"
        f"-g{generation}-{restore_id}-e{head.epoch}-{sha256[:_DIGITS]}.piece"
    )


def names_up_to(cluster_id: str, revision: int = 0) -> str:
    """What stands in the order of names behind all pieces of the cluster up to that revision, and
    before the later ones."""
    return f"heroctl-{cluster_id[:12]}-r{revision:012}~"


def parse_piece_name(name: str) -> PieceName | None:
    """What the name of an object says; None for one that we did not give."""
    found = _PIECE_NAME.fullmatch(name)
    if found is None or int(found["after"]) >= int(found["revision"]):
        return None
    return PieceName(
        cluster_id=found["id"],
        generation=int(found["generation"]),
        restore_id=found["restore_id"],
        epoch=int(found["epoch"]),
        after=int(found["after"]),
        revision=int(found["revision"]),
        sha256=found["digest"],
    )
