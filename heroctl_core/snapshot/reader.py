"""Read and verify an archive through one open file descriptor.

Opening an archive checks everything that needs no decoding: the gzip and tar layers, the checksums,
the seal and the key. `verify` then decodes every section. No record is returned before both steps
succeed, except by `unverified_records`, whose caller must call `verify_fingerprints` before using
the records.
"""

from __future__ import annotations

import hashlib
import hmac
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from .. import limits
from ..base import portable
from ..base.files import wrap_os_errors
from ..crypto.keys import BackupKey
from ..crypto.stream import decrypt_chunks
from ..errors import ArchiveError, Damaged, NoKey, NotAnArchive, UsageError, WrongKey
from ..state.tables import FINGERPRINT_MASK, sum_row_digests
from .container import (
    CHUNK_BYTES,
    SUMS,
    GzipReader,
    TarMember,
    format_checksums,
    peek_first_member,
    read_members,
)
from .file_keys import FileKeys, KeySlot, open_file_key, parse_key_slots
from .manifest import DIGESTS, Manifest, parse_manifest
from .sections import STEP_RECORDS, Pause, Record, decode_records, no_pause

AUDIT_HEAD: Final = "audit/head"
FINGERPRINT_BYTES: Final = 32

RecordCheck = Callable[[str, bytes], None]


@dataclass(frozen=True, slots=True)
class _ArchiveEnvelope:
    """The verified parts of an archive that can be read without a key."""

    gzip: GzipReader
    members: dict[str, TarMember]
    manifest: Manifest
    slots: tuple[KeySlot, ...]
    sums: bytes

    @property
    def outline(self) -> Outline:
        """The public summary of the archive."""
        ids = tuple(slot.key_id for slot in self.slots)
        return Outline(self.manifest, ids, self.gzip.sha256, self.gzip.file_size)


@dataclass(frozen=True, slots=True)
class Outline:
    """The information about an archive that is available without a key.

    Attributes:
        manifest: The archive's manifest.
        key_ids: The ids of the cluster keys that can each decrypt it. Empty if it is not encrypted.
        sha256: The hex SHA-256 digest of the whole file.
        size_bytes: The size of the whole file.
    """

    manifest: Manifest
    key_ids: tuple[str, ...]
    sha256: str
    size_bytes: int


def outline(path: Path | str | int) -> Outline:
    """Verify an archive's checksums and summarize it, without a key.

    Blocks while it reads the whole file. The checksums detect damage, but only a key can
    distinguish a real archive from a forgery.

    Args:
        path: The path of the archive, or an open file descriptor, which is left open.

    Returns:
        The manifest, key ids, digest and size of the archive.

    Raises:
        ArchiveError: The file is damaged or is not an archive.
        FileFault: The file cannot be read.
    """
    file = _OpenFile(path)
    try:
        return _read_and_verify_archive_structure(file.fd, file.location).outline
    finally:
        file.close()


def peek_manifest(read_start: Callable[[int], bytes], location: str) -> Manifest:
    """Parse the manifest from the leading bytes of an archive, which `read_start` returns.

    Nothing is verified or authenticated. Raises ArchiveError.
    """
    data = peek_first_member(read_start, location, limits.ARCHIVE_JSON_BYTES)
    return parse_manifest(data, f"{location}: manifest.json")


def open_archive(
    path: Path | str | int,
    keys: Sequence[BackupKey],
    *,
    allow_unencrypted: bool = False,
    file_keys: FileKeys | None = None,
) -> ArchiveReader:
    """Open an archive after verifying its checksums, its key and its MAC.

    Args:
        path: The path, or the descriptor of a regular file. The caller closes a descriptor.
        keys: The backup keys to try.
        allow_unencrypted: Whether to accept an archive that is not encrypted.
        file_keys: Used instead of `keys` by a caller that wrote or opened this archive before.

    Raises:
        ArchiveError: NotAnArchive, Truncated, Damaged or UnsupportedVersion. NoKey and WrongKey are
            raised only for an intact archive.
    """
    file = _OpenFile(path)
    try:
        envelope = _read_and_verify_archive_structure(file.fd, file.location)
        unlocked_keys = _unlock_file_keys(envelope, keys, file_keys, file.location)
        if unlocked_keys is None and not allow_unencrypted:
            raise NoKey(
                f"{file.location} is not encrypted: its origin cannot be verified",
                hint="if you trust its source, pass --unencrypted",
            )
    except BaseException:
        file.close()
        raise
    return ArchiveReader(file, envelope, unlocked_keys)


@contextmanager
def report_errors_as(name: str, path: Path) -> Iterator[None]:
    """Replace the temporary `path` with `name` in archive errors raised inside the block."""
    try:
        yield
    except (ArchiveError, UsageError) as error:
        message = error.message.replace(str(path), name)
        raise type(error)(message, hint=error.hint) from error


class ArchiveReader:
    """An open archive. Use it as a context manager. Not thread-safe."""

    def __init__(self, file: _OpenFile, envelope: _ArchiveEnvelope, keys: FileKeys | None) -> None:
        self._file = file
        self._envelope = envelope
        self._keys = keys
        self._manifest_digest = envelope.members["manifest.json"].sha256
        self._location = file.location
        self._is_verified = False

    @property
    def manifest(self) -> Manifest:
        """The archive's manifest."""
        return self._envelope.manifest

    @property
    def outline(self) -> Outline:
        """The manifest, key ids, digest and size of the archive."""
        return self._envelope.outline

    @property
    def file_keys(self) -> FileKeys | None:
        """The keys that decrypt only this archive, or None if it is not encrypted."""
        return self._keys

    def members(self) -> Iterator[tuple[str, int, Iterator[bytes]]]:
        """Yield the name, size and raw content of each tar member."""
        for member in self._envelope.members.values():
            location = f"{self._location}: {member.name}"
            yield (
                member.name,
                member.size,
                _read_raw_chunks(member, self._make_member_reader(member), location),
            )

    def verify(
        self,
        *,
        deep: bool = True,
        checks: dict[str, RecordCheck] | None = None,
        pause: Pause = no_pause,
    ) -> None:
        """Decode every section and raise Damaged if a chunk, record or count is wrong.

        Args:
            deep: Also compare each section's fingerprint with the `digests` section. Records are
                returned only after a deep verification.
            checks: By section name, a function that is called for each record and raises
                ArchiveError for a bad one.
            pause: Called between short steps to let other threads run.
        """
        digests = self._read_section_fingerprints()
        for name in (entry.name for entry in self.manifest.sections):
            total = 0
            check = checks.get(name) if checks else None
            for step in _split_record_batches(self._decode_record_batches(name)):
                if deep:
                    total += sum_row_digests(name, step)
                if check is not None:
                    for key, row in step:
                        check(key, row)
                pause()
            if deep and name != DIGESTS and total & FINGERPRINT_MASK != digests[name]:
                raise self._make_damaged_error(
                    name, "fingerprint does not match the digests section"
                )
        self._is_verified = self._is_verified or deep

    def records(self, section: str) -> Iterator[Record]:
        """Yield the keys and rows of a section, ordered by shard and key.

        The whole archive is verified first, unless that has already been done.
        """
        if not self._is_verified:
            self.verify()
        for batch in self._decode_record_batches(section):
            yield from batch

    def unverified_records(self, section: str) -> Iterator[Record]:
        """Yield the records of a section without verifying the archive first.

        This saves a pass. Do not use the records until `verify_fingerprints` has succeeded.
        """
        for batch in self._decode_record_batches(section):
            yield from batch

    def verify_fingerprints(self, fingerprints: Mapping[str, int]) -> None:
        """Raise Damaged unless the caller's fingerprint of every section matches the archive's."""
        for name, expected in self._read_section_fingerprints().items():
            if fingerprints[name] != expected:
                raise self._make_damaged_error(
                    name, "fingerprint does not match the digests section"
                )
        self._is_verified = True

    def audit_head(self) -> bytes:
        """Return the head of the audit log's hash chain, or empty bytes if none was saved."""
        return dict(self.records(DIGESTS)).get(AUDIT_HEAD, b"")

    def close(self) -> None:
        """Close the file, unless the caller supplied the descriptor."""
        self._file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _read_section_fingerprints(self) -> dict[str, int]:
        """Return the stored fingerprint of each section other than `digests`."""
        rows = dict(record for batch in self._decode_record_batches(DIGESTS) for record in batch)
        rows.pop(AUDIT_HEAD, None)
        expected = {entry.name for entry in self.manifest.sections} - {DIGESTS}
        if rows.keys() != expected or any(len(row) != FINGERPRINT_BYTES for row in rows.values()):
            raise self._make_damaged_error(DIGESTS, "expected one fingerprint for each section")
        return {name: int.from_bytes(row, "big") for name, row in rows.items()}

    def _decode_record_batches(self, section: str) -> Iterator[list[Record]]:
        names = [entry.name for entry in self.manifest.sections]
        if section not in names:
            raise UsageError(f"{self._location} has no section {section}")
        number = names.index(section) + 1
        member = self._envelope.members[self.manifest.member_name(number)]
        location = f"{self._location}: {member.name}"
        with wrap_os_errors(self._location):
            yield from decode_records(
                self._read_compressed_chunks(number, member, location),
                self.manifest.records(section),
                location,
            )

    def _read_compressed_chunks(
        self, number: int, member: TarMember, location: str
    ) -> Iterator[bytes]:
        """Yield the compressed content of a section, verifying each chunk as it is read."""
        read = self._make_member_reader(member)
        if self._keys is not None:
            return decrypt_chunks(
                self._keys.data, number, self._manifest_digest, read, member.size, location
            )
        return _read_raw_chunks(member, read, location)

    def _make_member_reader(self, member: TarMember) -> Callable[[int, int], bytes]:
        """Return a function that reads from a tar member by offset and length."""
        return lambda offset, length: self._envelope.gzip.read(member.offset + offset, length)

    def _make_damaged_error(self, section: str, problem: str) -> Damaged:
        return Damaged(f"{self._location}: section {section}: {problem}")


def _split_record_batches(batches: Iterable[list[Record]]) -> Iterator[list[Record]]:
    for batch in batches:
        for start in range(0, len(batch), STEP_RECORDS):
            yield batch[start : start + STEP_RECORDS]


def _read_raw_chunks(
    member: TarMember, read: Callable[[int, int], bytes], location: str
) -> Iterator[bytes]:
    digest = hashlib.sha256()
    for number, expected in enumerate(member.prefix_digests):
        offset = number * CHUNK_BYTES
        chunk = read(offset, min(CHUNK_BYTES, member.size - offset))
        digest.update(chunk)
        if digest.digest() != expected:
            raise Damaged(f"{location}: changed while it was read")
        yield chunk


def _unlock_file_keys(
    envelope: _ArchiveEnvelope,
    keys: Sequence[BackupKey],
    given_file_keys: FileKeys | None,
    location: str,
) -> FileKeys | None:
    """Decrypt the archive's file key and verify the archive's MAC.

    Returns None for an unencrypted archive.
    """
    encryption = envelope.manifest.encryption
    if encryption is None:
        return None
    file_keys = given_file_keys or open_file_key(envelope.slots, keys, location)
    if not hmac.compare_digest(file_keys.commit.hex(), encryption.key_check):
        if given_file_keys:
            raise WrongKey(f"{location}: the given file key belongs to another archive")
        raise Damaged(f"{location}: keys.json does not belong to this manifest.json")
    seal = _read_small_member(envelope.gzip, envelope.members["SEAL"], location)
    if not hmac.compare_digest(seal, file_keys.seal(envelope.sums)):
        raise Damaged(f"{location}: SEAL does not match SHA256SUMS")
    return file_keys


def _read_and_verify_archive_structure(fd: int, location: str) -> _ArchiveEnvelope:
    """Verify the gzip and tar layers, the member list and the checksums of an archive."""
    with wrap_os_errors(location):
        return _parse_archive_structure(GzipReader(fd, location), location)


def _parse_archive_structure(gzip: GzipReader, location: str) -> _ArchiveEnvelope:
    member_stream = read_members(gzip, location)
    first = next(member_stream)
    manifest = parse_manifest(
        _read_small_member(gzip, first, location), f"{location}: manifest.json"
    )
    if first.time_s * 1000 != manifest.header.created_ms:
        raise Damaged(f"{location}: manifest.json: creation time differs from the tar headers")
    member_list = [first, *member_stream]
    names = [member.name for member in member_list]
    _check_members_match_manifest(names, manifest, location)
    members = dict(zip(names, member_list, strict=True))
    sums = _verify_member_checksums(gzip, members, names[: names.index(SUMS)], location)
    slots: tuple[KeySlot, ...] = ()
    if manifest.encryption is not None:
        slots = parse_key_slots(
            _read_small_member(gzip, members["keys.json"], location), f"{location}: keys.json"
        )
    return _ArchiveEnvelope(gzip, members, manifest, slots, sums)


def _check_members_match_manifest(names: list[str], manifest: Manifest, location: str) -> None:
    sections = [manifest.member_name(i + 1) for i in range(len(manifest.sections))]
    expected = ["manifest.json", *sections, SUMS]
    if manifest.encryption is not None:
        expected = ["manifest.json", "keys.json", *sections, SUMS, "SEAL"]
    if names != expected:
        raise Damaged(f"{location}: unexpected list of members: {', '.join(names)}")


def _verify_member_checksums(
    gzip: GzipReader, members: dict[str, TarMember], names: list[str], location: str
) -> bytes:
    """Verify SHA256SUMS against the members' digests, and return its content."""
    stored_sums = _read_small_member(gzip, members[SUMS], location)
    if stored_sums == format_checksums((name, members[name].sha256) for name in names):
        return stored_sums
    lines = stored_sums.splitlines(keepends=True)
    for name, line in zip(names, lines, strict=False):
        if line != format_checksums([(name, members[name].sha256)]):
            raise Damaged(f"{location}: {name}: sha256 mismatch")
    raise Damaged(f"{location}: {SUMS}: does not list every member once")


def _read_small_member(gzip: GzipReader, member: TarMember, location: str) -> bytes:
    if member.size > limits.ARCHIVE_JSON_BYTES:
        max_bytes = limits.ARCHIVE_JSON_BYTES
        raise Damaged(f"{location}: {member.name}: {member.size} bytes, more than {max_bytes}")
    return gzip.read(member.offset, member.size)


class _OpenFile:
    """The descriptor of a regular file, with a name for error messages."""

    def __init__(self, path: Path | str | int) -> None:
        self.location = f"descriptor {path}" if isinstance(path, int) else str(path)
        self._owns_fd = not isinstance(path, int)
        with wrap_os_errors(self.location):
            if isinstance(path, int):
                self.fd = path
            else:
                self.fd = os.open(path, os.O_RDONLY | portable.O_BINARY | portable.O_NONBLOCK)
            if not stat.S_ISREG(os.fstat(self.fd).st_mode):
                self.close()
                raise NotAnArchive(f"{self.location} is not a regular file")

    def close(self) -> None:
        """Close the descriptor if this object opened it. Safe to call more than once."""
        if self._owns_fd:
            os.close(self.fd)
            self._owns_fd = False
