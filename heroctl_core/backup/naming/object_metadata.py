"""Build and parse the object metadata that is stored with each snapshot.

Retention and the catalog read the metadata instead of the archive. Its values come from the
manifest, so the objects alone show which cluster they belong to. The object's name must agree with
its metadata.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ...base.clock import rfc3339
from ...errors import ArchiveError
from ...services.backup_records.backup_records import Archive
from ...snapshot.archive import Outline, outline
from ...values.timeline_ids import get_generation
from .names import build_archive_name, parse_archive_name, strip_version

KEY_IDS: Final = "key-ids"
DIGEST: Final = "sha256"
_HEX: Final = re.compile(r"[0-9a-f]{1,64}")
_NUMBER: Final = re.compile(r"\d{1,18}", re.ASCII)  # A longer number does not fit in a record.


def build_archive_record(outline: Outline) -> Archive:
    """Return the record of a snapshot, with its object name and no copies yet."""
    head = outline.manifest.header
    generation = get_generation(head.lineage) if head.lineage else 0
    return Archive(
        name=build_archive_name(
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


def build_metadata(outline: Outline) -> dict[str, str]:
    """Return the metadata to store with a snapshot: lowercase ASCII within S3's 2 KB limit.

    The KEY_IDS entry lists the keys that can each decrypt the snapshot.
    """
    archive = build_archive_record(outline)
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
    """Return the snapshot record that an object's metadata describes.

    Returns None if the object is not a snapshot, or if its name and metadata disagree.
    """
    parsed = parse_archive_name(name)
    fields = {key.lower(): value for key, value in metadata.items()}
    numbers = [fields.get(key, "") for key in ("generation", "revision", "size")]
    cluster_id = fields.get("cluster-id", "")
    sha256 = fields.get(DIGEST, "")
    matches = [*map(_NUMBER.fullmatch, numbers), *map(_HEX.fullmatch, (cluster_id, sha256))]
    if parsed is None or not all(matches):
        return None
    generation, revision, size_bytes = map(int, numbers)
    created_ms = parsed.created_ms
    expected_name = build_archive_name(
        parsed.cluster, cluster_id, generation, revision, created_ms, sha256
    )
    if expected_name != strip_version(name) or fields.get("created-at") != rfc3339(created_ms):
        return None
    stale = fields.get("stale") != "no"
    return Archive(
        expected_name, cluster_id, generation, revision, created_ms, size_bytes, sha256, stale=stale
    )


def matches_object_name(name: str, path: Path) -> bool:
    """Check whether the archive at `path` has the content that the object name claims.

    Otherwise anyone with write access to the store could pass off an old snapshot as the newest by
    renaming it. An unreadable archive passes, because opening it reports the actual error.
    """
    try:
        return build_archive_record(outline(path)).name == strip_version(name)
    except ArchiveError:
        return True
