"""The manifest.json member, which describes an archive in plain text.

It contains no secrets, no row names and no hashes of plaintext, since a hash would let a reader
confirm a guess.
"""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass, fields
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final

from .. import limits
from ..base.clock import rfc3339
from ..config.retention_policy import RetentionPolicy
from ..errors import Damaged, UnsupportedVersion
from ..state.extensions import BUILTIN_SECTIONS, is_extension
from ..version import __version__
from .strict_json import dump_json, load_json, read_list, read_object, read_text, read_uint

FORMAT: Final = 1
LINEAGE_MAX: Final = 10_000  # The most generations that a snapshot or change segment can name.
_SHARED_ID_LENGTH: Final = 64  # The long ids of a forged manifest must not stay in memory.
# The newest schema version that this release reads for each section, in archive order.
SECTIONS: Final = {
    "keyring": 1,
    "jobs": 1,
    "secrets": 1,
    "acl": 1,
    "ingress": 1,
    "nodes": 1,
    "metrics": 1,
    "digests": 1,
}
DIGESTS: Final = "digests"
CIPHER: Final = "AES-256-GCM"
COMPRESSION: Final = "zstd"
LEVEL_MAX: Final = 19  # Higher levels use a larger zstd window than readers accept.

_TIME_MAX_S: Final = 8**11  # A tar header cannot hold a later time.
_SECTIONS_MAX: Final = 99  # Member names have two-digit section numbers.
_RFC3339: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ", re.ASCII)
_VERSION: Final = re.compile(r"[0-9A-Za-z.+-]{1,64}")
_HEX_64: Final = re.compile(r"[0-9a-f]{64}")


@dataclass(frozen=True, slots=True)
class MadeOf:
    """The sources of an archive that was assembled from a snapshot and change segments.

    Attributes:
        snapshot_ms: The time of the state in the base snapshot.
        pieces: The number of change segments that were replayed.
        behind_hole: The newest stored revision that is unreachable because of a gap in the
            segments, or 0 if there is no gap.
    """

    snapshot_ms: int
    pieces: int
    behind_hole: int = 0


@dataclass(frozen=True, slots=True)
class ManifestHeader:
    """The origin of a snapshot: which cluster and revision it holds, and how it was taken.

    Attributes:
        cluster_name: The name of the cluster.
        cluster_id: The id of the cluster.
        lineage: Pairs of generation and restore id, oldest first.
        epoch: The epoch of the state. Every restore starts a new one.
        revision: The revision of the state.
        raft_index: The index of the last Raft entry in the state.
        raft_term: The term of that entry.
        created_ms: When the snapshot was saved. It is stored in whole seconds.
        time_ms: The state machine's time.
        node: The name of the node that saved the snapshot.
        stale: Whether it was saved without a quorum, and so may be missing writes.
        compression_level: The zstd level of the sections.
        heroctl_version: The release that wrote the archive.
        made_of: The sources, if the archive was assembled from a snapshot and change segments.
        retention: The retention policy that was in force, if the writer knew it.
        replaces: The ids of the timelines that this one replaces, each with its highest stored
            revision.
    """

    cluster_name: str
    cluster_id: str
    lineage: tuple[tuple[int, str], ...]
    epoch: int
    revision: int
    raft_index: int
    raft_term: int
    created_ms: int
    time_ms: int
    node: str
    stale: bool = False
    compression_level: int = 1  # On catalogs, this is faster than level 3 and slightly larger.
    heroctl_version: str = __version__
    made_of: MadeOf | None = None
    retention: RetentionPolicy | None = None
    replaces: tuple[tuple[str, int], ...] = ()

    @property
    def created_at(self) -> str:
        """The time of the save as an RFC 3339 UTC timestamp in whole seconds."""
        return rfc3339(self.created_ms)


@dataclass(frozen=True, slots=True)
class SectionEntry:
    """The manifest's entry for one section."""

    name: str
    records: int
    schema_version: int

    @property
    def is_extension(self) -> bool:
        return is_extension(self.name)


@dataclass(frozen=True, slots=True)
class Encryption:
    """The encryption parameters of an archive. `key_check` commits to the file key in hex."""

    key_check: str
    algorithm: str = CIPHER
    chunk_bytes: int = limits.ARCHIVE_CHUNK_BYTES


@dataclass(frozen=True, slots=True)
class Manifest:
    """The parsed manifest.json of an archive.

    Attributes:
        header: The origin of the snapshot.
        sections: The name, record count and schema version of each section, in archive order.
        encryption: The encryption parameters, or None if the archive is not encrypted.
    """

    header: ManifestHeader
    sections: tuple[SectionEntry, ...]
    encryption: Encryption | None

    def records(self, section: str) -> int:
        """Return the number of records in a section.

        Returns:
            The record count, or 0 if the archive has no such section.
        """
        return next((entry.records for entry in self.sections if entry.name == section), 0)

    def member_name(self, number: int) -> str:
        """Return the name of the tar member that holds a section.

        Args:
            number: The position of the section, starting at 1.

        Returns:
            A name such as "sections/02-jobs".
        """
        return f"sections/{number:02d}-{self.sections[number - 1].name}"

    def to_json(self) -> bytes:
        """Serialize the manifest.

        Returns:
            The content of manifest.json. Equal manifests produce identical bytes.
        """
        header = self.header
        encryption = self.encryption
        return dump_json(
            {
                "format": FORMAT,
                "heroctl_version": header.heroctl_version,
                "cluster": {"name": header.cluster_name, "id": header.cluster_id},
                "lineage": [list(pair) for pair in header.lineage],
                "epoch": header.epoch,
                "revision": header.revision,
                "raft": {"index": header.raft_index, "term": header.raft_term},
                "created_at": header.created_at,
                "time_ms": header.time_ms,
                "node": header.node,
                "stale": header.stale,
                "compression": {"algorithm": COMPRESSION, "level": header.compression_level},
                "encryption": encryption
                and {
                    "algorithm": encryption.algorithm,
                    "chunk_bytes": encryption.chunk_bytes,
                    "key_check": encryption.key_check,
                },
                "sections": [
                    {"name": s.name, "records": s.records, "schema_version": s.schema_version}
                    for s in self.sections
                ],
                **({"made_of": asdict(header.made_of)} if header.made_of else {}),
                **({"retention": asdict(header.retention)} if header.retention else {}),
                **({"replaces": dict(header.replaces)} if header.replaces else {}),
            }
        )


def parse_manifest(data: bytes, location: str) -> Manifest:
    """Parse and validate the content of manifest.json.

    Raises UnsupportedVersion, which names the release that wrote it, or Damaged, which names the
    invalid field. Error messages start with `location`.
    """
    try:
        tree = load_json(data)
        writer = read_writer_version(tree, location, FORMAT)
        manifest = Manifest(
            _parse_manifest_header(tree, writer),
            tuple(
                _parse_section_entry(item) for item in read_list(tree, "sections", _SECTIONS_MAX)
            ),
            _parse_encryption(tree),
        )
        for entry in manifest.sections:
            _reject_newer_section(entry, location, writer)
        if any(entry.schema_version < 1 for entry in manifest.sections):
            raise ValueError("schema versions must be at least 1")
        check_section_names_and_order([entry.name for entry in manifest.sections])
    except ValueError as error:
        raise Damaged(f"{location}: {error}") from error
    return manifest


def read_writer_version(tree: dict[str, Any], location: str, newest_format: int) -> str:
    """Return the heroctl version that wrote a file, after checking the file's format number.

    Raises UnsupportedVersion if the format exceeds `newest_format`, and ValueError if the version
    or the format number is invalid.
    """
    writer = read_text(tree, "heroctl_version")
    if _VERSION.fullmatch(writer) is None:  # An error hint tells the user to install this version.
        raise ValueError("heroctl_version is not a valid version")
    number = read_uint(tree, "format")
    if number > newest_format:
        raise make_newer_release_error(
            location, f"format {number}, this heroctl reads format {newest_format}", writer
        )
    if number < 1:
        raise ValueError("format must be at least 1")
    return writer


def read_lineage(tree: dict[str, Any]) -> tuple[tuple[int, str], ...]:
    """Return the (generation, restore id) pairs in `lineage`, or raise ValueError."""
    return tuple(_parse_lineage_pair(item) for item in read_list(tree, "lineage", LINEAGE_MAX))


def check_section_names_and_order(names: list[str]) -> None:
    """Raise ValueError unless `names` has every standard section in order, then extensions."""
    standard = names[: len(SECTIONS)]
    extensions = names[len(SECTIONS) :]
    if standard != list(SECTIONS):
        raise ValueError(
            f"the archive's sections are {', '.join(names)}, not {', '.join(SECTIONS)}"
        )
    for name in extensions:
        if not is_extension(name):
            raise ValueError(f"section {name!r} is not of the form ext-NAME")
    if extensions != sorted(set(extensions)):
        raise ValueError("extension sections are unsorted or duplicated")
    if len(set(extensions).difference(BUILTIN_SECTIONS)) > limits.ARCHIVE_EXTENSIONS:
        raise ValueError(
            f"{len(extensions)} extensions, but at most {limits.ARCHIVE_EXTENSIONS} are allowed"
        )


def make_newer_release_error(
    location: str, problem: str, writer_version: str
) -> UnsupportedVersion:
    """Return the error for content that only a newer release can read."""
    return UnsupportedVersion(
        f"{location}: {problem}; written by heroctl {writer_version}",
        hint=f"install heroctl {writer_version} or newer and run this again",
    )


def _reject_newer_section(entry: SectionEntry, location: str, writer_version: str) -> None:
    if entry.is_extension:
        return  # The embedding service checks the versions of its extensions.
    newest = SECTIONS.get(entry.name)
    if newest is None:
        raise make_newer_release_error(
            location, f"section {entry.name!r} is not known to this heroctl", writer_version
        )
    if entry.schema_version > newest:
        problem = f"section {entry.name} has schema version {entry.schema_version}"
        raise make_newer_release_error(
            location, f"{problem}, this heroctl reads up to {newest}", writer_version
        )


def _parse_manifest_header(tree: dict[str, Any], writer_version: str) -> ManifestHeader:
    cluster = read_object(tree, "cluster")
    raft = read_object(tree, "raft")
    compression = read_object(tree, "compression")
    if compression.get("algorithm") != COMPRESSION:
        raise ValueError(f"compression is not {COMPRESSION}")
    level = read_uint(compression, "level")
    if not 1 <= level <= LEVEL_MAX:
        raise ValueError(f"compression level {level} is not between 1 and {LEVEL_MAX}")
    stale = tree.get("stale")
    if type(stale) is not bool:
        raise ValueError("the field stale is neither true nor false")
    return ManifestHeader(
        cluster_name=read_text(cluster, "name"),
        cluster_id=read_text(cluster, "id"),
        lineage=read_lineage(tree),
        epoch=read_uint(tree, "epoch"),
        revision=read_uint(tree, "revision"),
        raft_index=read_uint(raft, "index"),
        raft_term=read_uint(raft, "term"),
        created_ms=_parse_time_ms(tree, "created_at"),
        time_ms=read_uint(tree, "time_ms"),
        node=read_text(tree, "node"),
        stale=stale,
        compression_level=level,
        heroctl_version=writer_version,
        made_of=_parse_archive_sources(tree) if "made_of" in tree else None,
        retention=RetentionPolicy.parse(tree["retention"]) if "retention" in tree else None,
        replaces=_read_replaced_histories(tree) if "replaces" in tree else (),
    )


def _read_replaced_histories(tree: dict[str, Any]) -> tuple[tuple[str, int], ...]:
    replaces = read_object(tree, "replaces")
    return tuple((timeline, read_uint(replaces, timeline)) for timeline in sorted(replaces))


def _parse_archive_sources(tree: dict[str, Any]) -> MadeOf:
    entry = read_object(tree, "made_of")
    return MadeOf(*(read_uint(entry, field.name) for field in fields(MadeOf)))


def _parse_encryption(tree: dict[str, Any]) -> Encryption | None:
    if "encryption" not in tree:
        raise ValueError("the required field encryption is missing")
    if tree["encryption"] is None:
        return None
    entry = read_object(tree, "encryption")
    encryption = Encryption(
        read_text(entry, "key_check"),
        read_text(entry, "algorithm"),
        read_uint(entry, "chunk_bytes"),
    )
    if _HEX_64.fullmatch(encryption.key_check) is None:
        raise ValueError("key_check is not 64 hex digits")
    if encryption != Encryption(encryption.key_check):
        raise ValueError(f"encryption is not {CIPHER} in chunks of {limits.ARCHIVE_CHUNK_BYTES}")
    return encryption


def _parse_section_entry(item: object) -> SectionEntry:
    if not isinstance(item, dict):
        raise ValueError("a section entry is not a JSON object")
    return SectionEntry(
        read_text(item, "name"), read_uint(item, "records"), read_uint(item, "schema_version")
    )


def _parse_lineage_pair(item: object) -> tuple[int, str]:
    if isinstance(item, list) and len(item) == 2:
        generation, restore_id = item
        if type(generation) is int and generation >= 1 and isinstance(restore_id, str):
            is_usual = len(restore_id) <= _SHARED_ID_LENGTH
            return _share_pair(generation, restore_id) if is_usual else (generation, restore_id)
    raise ValueError("lineage is not a list of pairs of generation and restore id")


@lru_cache(maxsize=LINEAGE_MAX)
def _share_pair(generation: int, restore_id: str) -> tuple[int, str]:
    """Return one object for equal pairs, because hundreds of manifests name the same ancestors."""
    return generation, restore_id


def _parse_time_ms(tree: dict[str, Any], key: str) -> int:
    text = read_text(tree, key)
    if _RFC3339.fullmatch(text) is None:
        raise ValueError(f"{key} is not a timestamp of the form 2026-04-26T03:00:00Z")
    moment = datetime.strptime(text, "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC)
    if not 0 <= moment.timestamp() < _TIME_MAX_S:
        raise ValueError(f"{key} is not between 1970 and 2242")
    return int(moment.timestamp()) * 1000
