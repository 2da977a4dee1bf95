"""Any change, truncation or swap in an archive raises ArchiveError.

To reach each layer, the outer layers are made valid again as far as an attacker could.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryFile

import pytest

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import (
    ArchiveError,
    Damaged,
    NotAnArchive,
    Truncated,
    UnsupportedVersion,
    WrongKey,
)
from heroctl_core.snapshot.archive import open_archive
from tests.harness.example_counts import sample_cases
from tests.vectors.vector_parts import (
    FILE_KEY,
    KEY,
    OTHER_KEY,
    Members,
    archive,
    encode_tar,
    frame_of,
    member,
    members_of,
    rows_of,
    sign_members,
    with_section,
    wrap_in_gzip,
)

ROWS = rows_of()
GOOD = archive(rows=ROWS)
MEMBERS = members_of(GOOD)
TAR = encode_tar(MEMBERS)


@contextmanager
def open_temporary_file(data: bytes) -> Iterator[int]:
    """Yield the descriptor of a file with this content."""
    with TemporaryFile(buffering=0) as file:
        file.write(data)
        yield file.fileno()


def find_error_type(data: bytes, *, unencrypted: bool = False) -> type[ArchiveError] | None:
    """Return the class of the error that reading raises, or None if it succeeds."""
    given = 0
    with open_temporary_file(data) as fd:
        try:
            with open_archive(fd, [KEY], allow_unencrypted=unencrypted) as opened:
                for entry in opened.manifest.sections:
                    given += sum(1 for _ in opened.records(entry.name))
        except ArchiveError as error:
            assert not given, f"{given} records came out before: {error}"
            return type(error)
    return None


def iter_bit_flips(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield one copy per byte with a bit flipped, cycling through the eight bits."""
    for at in sample_cases(range(len(data))):
        changed = bytearray(data)
        changed[at] ^= 1 << at % 8
        yield at, bytes(changed)


def recompute_checksums(members: Members) -> bytes:
    """Recompute the checksums but keep the old seal, as an attacker without a key could."""
    return wrap_in_gzip(encode_tar({**members_of(sign_members(members)), "SEAL": MEMBERS["SEAL"]}))


def test_unmodified_archive_passes_after_repacking() -> None:
    for data in (GOOD, wrap_in_gzip(TAR), sign_members(MEMBERS), recompute_checksums(MEMBERS)):
        assert find_error_type(data) is None


def test_every_flipped_bit_of_the_file_is_detected() -> None:
    """The gzip header gives NotAnArchive, and a block header may look like truncation."""
    for at, data in iter_bit_flips(GOOD):
        allowed = {NotAnArchive} if at < 10 else {Damaged}
        if 10 <= at < 15:
            allowed |= {NotAnArchive, Truncated}
        assert find_error_type(data) in allowed, at


def test_every_truncation_of_the_file_is_detected() -> None:
    cuts = {len(GOOD) * part // 64 for part in range(64)} | set(range(40))
    cuts |= {len(GOOD) - left for left in range(1, 20)}
    cuts |= {15 + at + near for at in range(0, len(TAR), 512) for near in (-1, 0, 1)}
    for cut in cuts:
        if cut < len(GOOD):
            assert find_error_type(GOOD[:cut]) is Truncated, cut


@pytest.mark.slow
def test_every_flipped_bit_inside_gzip_is_detected() -> None:
    """A flip in the manifest may look like another format version."""
    manifest_end = 512 + len(MEMBERS["manifest.json"])
    for at, data in iter_bit_flips(TAR):
        allowed = {Damaged, Truncated} | ({NotAnArchive} if at < 512 else set())
        if 512 <= at < manifest_end:
            allowed |= {UnsupportedVersion}
        assert find_error_type(wrap_in_gzip(data)) in allowed, at


def test_every_truncation_inside_gzip_is_detected() -> None:
    for cut in range(1, len(TAR), 256):
        assert find_error_type(wrap_in_gzip(TAR[:cut])) in {Damaged, Truncated, NotAnArchive}, cut


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in MEMBERS if name not in ("SHA256SUMS", "SEAL")])
def test_seal_detects_flipped_bit_despite_valid_checksums(name: str) -> None:
    """A flip may also change the format, key id or algorithm, which gives other errors."""
    for at, data in iter_bit_flips(MEMBERS[name]):
        found = find_error_type(recompute_checksums({**MEMBERS, name: data}))
        assert found is not None, at
        assert found is Damaged or name in ("manifest.json", "keys.json"), at


def test_resealed_keys_json_opens_or_raises_archive_error() -> None:
    """Anyone with the file key, for example from an old backup key, can reseal keys.json."""
    both = members_of(archive(OTHER_KEY, KEY.recipient, rows=ROWS))
    opened = 0
    for at, data in iter_bit_flips(both["keys.json"]):
        found = find_error_type(sign_members({**both, "keys.json": data}))
        opened += found is None
        assert found in (None, Damaged, UnsupportedVersion, WrongKey), at
    assert 0 < opened < len(both["keys.json"]) / 2  # These are flips in the other key's entry.


HOSTILE: tuple[object, ...] = (
    *(None, True, -1, 2**70, 1.5, "", "AAAA", "\u0000", "x" * 5000, "ä" * 16, [], {}),
    *([[[[]]]], {"keys": []}, "A" * 96, "A" * 52 + "AA==", "0" * 16),
)


def test_malformed_keys_json_raises_archive_error() -> None:
    good = json.loads(members_of(archive(KEY, OTHER_KEY.recipient))["keys.json"])
    for value in HOSTILE:
        trees = [value, {"keys": value}, {"keys": [value]}, {"keys": [*good["keys"], value]}]
        trees += [{"keys": good["keys"] * 40}, {"keys": [{**good["keys"][0], "key_id": value}]}]
        trees += [{"keys": [{**slot, "wrapped": value}]} for slot in good["keys"]]
        trees += [{"keys": [{**slot, "algorithm": value}]} for slot in good["keys"]]
        for tree in trees:
            data = json.dumps(tree).encode()
            assert find_error_type(sign_members({**MEMBERS, "keys.json": data})) is not None, data[
                :200
            ]


@pytest.mark.parametrize("name", [name for name in MEMBERS if name.startswith("sections/")])
def test_chunk_tag_detects_flipped_bit_despite_valid_seal(name: str) -> None:
    for at, data in iter_bit_flips(MEMBERS[name]):
        assert find_error_type(sign_members({**MEMBERS, name: data})) is Damaged, at


@pytest.mark.parametrize("section", ["keyring", "jobs", "digests"])
def test_flipped_bit_inside_encryption_is_reported_as_damage(section: str) -> None:
    path = next(name for name in MEMBERS if name.endswith(section))
    for at, data in iter_bit_flips(frame_of(GOOD, path)):
        for encrypted in (True, False):
            changed = with_section(section, data, encrypted=encrypted, rows=ROWS)
            assert find_error_type(changed, unencrypted=not encrypted) is Damaged, at


def test_members_of_two_archives_cannot_be_mixed() -> None:
    other = members_of(archive(file_key=bytes(32), rows=ROWS))
    for name in MEMBERS:
        if name not in ("SHA256SUMS", "SEAL") and other[name] != MEMBERS[name]:
            assert find_error_type(sign_members({**MEMBERS, name: other[name]})) is Damaged, name
            assert (
                find_error_type(recompute_checksums({**MEMBERS, name: other[name]})) is Damaged
            ), name


def test_swapped_sections_are_detected() -> None:
    paths = [name for name in MEMBERS if name.startswith("sections/")]
    for one in paths:
        for two in paths:
            if one < two:
                changed = {**MEMBERS, one: MEMBERS[two], two: MEMBERS[one]}
                assert find_error_type(sign_members(changed)) is Damaged


def test_missing_or_duplicate_member_is_detected() -> None:
    for name in MEMBERS:
        fewer = {key: data for key, data in MEMBERS.items() if key != name}
        assert find_error_type(wrap_in_gzip(encode_tar(fewer))) in {Damaged, NotAnArchive}, name
        parts = [member(key, data) * (2 if key == name else 1) for key, data in MEMBERS.items()]
        assert find_error_type(wrap_in_gzip(b"".join(parts) + bytes(1024))) is Damaged, name


@pytest.mark.parametrize("key", [(KEY,), ()], ids=["encrypted", "unencrypted"])
def test_zeroed_checksums_are_refused_even_without_seal(key: tuple[BackupKey, ...]) -> None:
    members = members_of(archive(*key))
    zeroes = re.sub(rb"[0-9a-f]{64}", b"0" * 64, members["SHA256SUMS"])
    changed = wrap_in_gzip(encode_tar({**members, "SHA256SUMS": zeroes}))
    assert find_error_type(wrap_in_gzip(encode_tar(members)), unencrypted=not key) is None
    assert find_error_type(changed, unencrypted=not key) is Damaged


def test_trailing_bytes_are_refused() -> None:
    for extra in (b"\0", b"\n", bytes(512), bytes(10240), GOOD, wrap_in_gzip(b"x")):
        assert find_error_type(GOOD + extra) is Damaged
        assert find_error_type(wrap_in_gzip(TAR + extra)) is Damaged


def test_archive_contains_no_plaintext_key_or_name() -> None:
    for private in (FILE_KEY, b"db-password", b"shop/web", b"deployers"):
        assert private not in GOOD
