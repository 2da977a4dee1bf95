"""What is stored beside an archive, as the object's metadata, and what is read from it.

Retention and the catalogue read these instead of the archive. They are the manifest's, so that
whoever has only the objects knows whose they are; the name of the object must say the same.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ..base.clock import rfc3339
from ..catalogue.backup_records import Archive
from ..errors import ArchiveError
from ..snapshot.archive import Outline, outline
from .names import archive_name, parse_name, without_version

KEY_IDS: Final = "key-ids"
DIGEST: Final = "sha256"
_HEX: Final = re.compile(r"[0-9a-f]{1,64}")
_NUMBER: Final = re.compile(r"\d{1,18}", re.ASCII)  # a longer one does not fit into a record


def archive_of(outline: Outline) -> Archive:
    """The record of an archive that has no copy yet, with the name of its objects."""
    head = outline.manifest.header
    generation = head.lineage[-1][0] if head.lineage else 0
    return Archive(
        name=archive_name(
            head.cluster_name,
            head.cluster_id,
            generation,
            head.revision,
            head.created_ms,
            outline.sha256,
        ),
        cluster_id=head.cluster_id,
        generation=generation,
        revision=head.revision,
        created_ms=head.created_ms,
        size_bytes=outline.size_bytes,
        sha256=outline.sha256,
        stale=head.stale,
    )


def metadata_of(outline: Outline) -> dict[str, str]:
    """What to store with the archive: lower case, ASCII, below the 2 KB that S3 allows. KEY_IDS are
    the keys of which one opens it."""
    archive = archive_of(outline)
    return {
        "heroctl": outline.manifest.header.heroctl_version,
        "cluster-id": archive.cluster_id,
        "generation": str(archive.generation),
        "revision": str(archive.revision),
        "created-at": rfc3339(archive.created_ms),
        "size": str(archive.size_bytes),
        DIGEST: archive.sha256,
        "stale": "yes" if archive.stale else "no",
        KEY_IDS: ",".join(outline.key_ids),
    }


def read_metadata(name: str, metadata: Mapping[str, str]) -> Archive | None:
    """The archive that an object says it is; None when it is not ours, or when name and metadata
    do not say the same."""
    named, found = parse_name(name), {key.lower(): value for key, value in metadata.items()}
    numbers = [found.get(key, "") for key in ("generation", "revision", "size")]
    cluster_id, sha256 = found.get("cluster-id", ""), found.get(DIGEST, "")
    are_whole = [*map(_NUMBER.fullmatch, numbers), *map(_HEX.fullmatch, (cluster_id, sha256))]
    if named is None or not all(are_whole):
        return None
    generation, revision, size_bytes = map(int, numbers)
    created_ms = named.created_ms
    same = archive_name(named.cluster, cluster_id, generation, revision, created_ms, sha256)
    if same != without_version(name) or found.get("created-at") != rfc3339(created_ms):
        return None
    stale = found.get("stale") != "no"
    return Archive(
        same, cluster_id, generation, revision, created_ms, size_bytes, sha256, stale=stale
    )


def is_called(name: str, path: Path) -> bool:
    """Whether an archive gives itself that name: an old one under a newer name would be taken for
    the newest, by choice of whoever may write to the store. What is wrong with one that cannot be
    read is said by who opens it."""
    try:
        return archive_of(outline(path)).name == without_version(name)
    except ArchiveError:
        return True
