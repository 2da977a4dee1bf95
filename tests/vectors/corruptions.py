"""Ways to corrupt an archive at one reading stage while all earlier stages stay valid."""

from __future__ import annotations

import io
import json
import tarfile
import zlib
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from heroctl_core.crypto.recipients import Recipient
from tests.vectors.vector_parts import (
    HEADER,
    KEY,
    OTHER_KEY,
    SAVED,
    Members,
    archive,
    edit_header,
    encode_tar,
    frame,
    member,
    members_of,
    place,
    records,
    records_in,
    sign_members,
    with_manifest,
    with_section,
    wrap_in_gzip,
)


def flip_bit(data: bytes, offset: int, bit: int = 0) -> bytes:
    """Return `data` with one bit flipped."""
    changed = bytearray(data)
    changed[offset] ^= 1 << bit
    return bytes(changed)


# gzip


def gzip_with(flags: int, extra: bytes) -> bytes:
    """Return an archive whose gzip header has optional fields."""
    data = archive()
    return data[:3] + bytes([flags]) + data[4:10] + extra + data[10:]


def deflate_content(content: bytes) -> bytes:
    """Return deflate-compressed content behind HeroCtl's gzip header."""
    packer = zlib.compressobj(9, zlib.DEFLATED, -15)
    body = packer.compress(content) + packer.flush()
    tail = zlib.crc32(content).to_bytes(4, "little") + len(content).to_bytes(4, "little")
    return archive()[:10] + body + tail


def short_block() -> bytes:
    """Return an archive with two stored blocks, the first of which is not full."""
    tar = encode_tar(members_of(archive()))
    blocks = [(0, tar[:512]), (1, tar[512:])]
    body = b"".join(
        bytes([last]) + len(part).to_bytes(2, "little") + (len(part) ^ 0xFFFF).to_bytes(2, "little")
        + part
        for last, part in blocks
    )  # fmt: skip
    good = archive()
    return good[:10] + body + good[-8:]


# tar


def headers(change: Callable[[str, bytes], bytes]) -> bytes:
    """Return an archive whose tar headers are passed through `change(name, header)`."""
    parts = [
        change(name, member(name, data)[:512]) + member(name, data)[512:]
        for name, data in members_of(archive()).items()
    ]
    return wrap_in_gzip(b"".join(parts) + bytes(1024))


def jobs_header(offset: int, value: bytes) -> bytes:
    """Return an archive with a modified jobs header and a valid checksum."""
    return headers(lambda name, head: edit_header(head, offset, value) if "-jobs" in name else head)


def reorder_members(order: Callable[[list[str]], list[str]]) -> bytes:
    """Return an archive with its members reordered or omitted."""
    members = members_of(archive())
    return wrap_in_gzip(encode_tar({name: members[name] for name in order(list(members))}))


def insert_members(*parts: bytes) -> bytes:
    """Return an archive with raw tar members inserted before SHA256SUMS."""
    members = members_of(archive())
    ends = {name: members.pop(name) for name in ("SHA256SUMS", "SEAL")}
    before = encode_tar(members)[:-1024]
    return wrap_in_gzip(before + b"".join(parts) + encode_tar(ends))


def foreign_tar() -> bytes:
    """Return an ordinary tar file that is not a snapshot."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        item = tarfile.TarInfo("etc/hostname")
        item.size = 5
        tar.addfile(item, io.BytesIO(b"node\n"))
    return wrap_in_gzip(out.getvalue())


def pax_header() -> bytes:
    """Return a PAX header, as tar writes it before a member."""
    return edit_header(member("sections/09-pax", b"")[:512], 156, b"x")


def second_symlink() -> bytes:
    """Return a symbolic link with a valid member name."""
    head = edit_header(member("sections/09-ext-link", b"")[:512], 156, b"2")
    return edit_header(head, 157, b"/etc/passwd")


def corrupt_padding() -> bytes:
    """Return an archive with non-zero tar padding."""
    tar = bytearray(encode_tar(members_of(archive())))
    tar[tar.index(b"keys.json") - 1] = 1
    return wrap_in_gzip(bytes(tar))


# manifest


def raw_manifest(text: bytes) -> bytes:
    """Return an archive with `text` as its manifest, and valid checksums and seal."""
    return sign_members({**members_of(archive()), "manifest.json": text})


def set_field(*path: str | int, value: Any) -> Callable[[], bytes]:
    """Return a factory for an archive with one manifest value replaced."""

    def change(tree: Any) -> None:
        for step in path[:-1]:
            tree = tree[step]
        tree[path[-1]] = value

    return lambda: with_manifest(change)


def replace_in_manifest(old: bytes, new: bytes) -> bytes:
    """Return an archive with text replaced in its manifest."""
    return raw_manifest(members_of(archive())["manifest.json"].replace(old, new, 1))


# sums, keys, seal


def change_member(name: str, make: Callable[[bytes], bytes], *, sign: bool = False) -> bytes:
    """Return an archive with one member changed. `sign` recomputes checksums and seal."""
    members = members_of(archive())
    members[name] = make(members[name])
    return sign_members(members) if sign else wrap_in_gzip(encode_tar(members))


def keys_with(field: str, value: str, *, slot: int = 0) -> bytes:
    """Return an archive for a key and a recipient, with one field of keys.json replaced."""

    def change(_: bytes) -> bytes:
        tree = json.loads(members_of(archive(KEY, OTHER_KEY.recipient))["keys.json"])
        tree["keys"][slot][field] = value
        return json.dumps(tree).encode()

    return change_member("keys.json", change, sign=True)


def share_of_nobody() -> bytes:
    """Return an archive whose recipient share yields the same secret for every key."""
    slot = {"algorithm": Recipient.algorithm, "key_id": KEY.key_id, "wrapped": "A" * 96}
    return change_member("keys.json", lambda _: json.dumps({"keys": [slot]}).encode(), sign=True)


# chunks


def swap_sections() -> bytes:
    """Return an archive with the jobs and secrets sections swapped."""
    members = members_of(archive())
    jobs = "sections/02-jobs"
    secrets = "sections/03-secrets"
    members[jobs], members[secrets] = members[secrets], members[jobs]
    return sign_members(members)


def from_other_archive() -> bytes:
    """Return an archive with the jobs of another archive that has the same keys."""
    later = with_other_time()
    return change_member("sections/02-jobs", lambda _: later["sections/02-jobs"], sign=True)


def with_other_time() -> Members:
    """Return the members of another archive with the same keys and time."""
    return members_of(archive(header=replace(HEADER, revision=42)))


def exchanged_manifest() -> bytes:
    """Return an archive with another archive's manifest, and valid checksums and seal."""
    return change_member("manifest.json", lambda _: with_other_time()["manifest.json"], sign=True)


# zstd and records

JOBS = SAVED["jobs"]
PLAIN = records(*JOBS)


def jobs(frame_bytes: bytes, count: int = 3) -> Callable[[], bytes]:
    """Return a factory for a correctly sealed archive whose jobs are this frame."""
    return lambda: with_section("jobs", frame_bytes, records=count)


def bomb(blocks: int = 64) -> bytes:
    """Return a zstd bomb: 4-byte blocks that expand to 128 KiB each, the maximum."""
    block = (1 << 3 + 17 | 1 << 1).to_bytes(3, "little") + b"\0"
    last = (1 << 3 + 17 | 1 << 1 | 1).to_bytes(3, "little") + b"\0"
    return b"\x28\xb5\x2f\xfd\x00\x58" + block * (blocks - 1) + last


def digests(change: Callable[[dict[str, bytes]], object], count: int = 7) -> Callable[[], bytes]:
    """Return a factory for an archive with modified digests."""

    def make() -> bytes:
        rows = dict(records_in(archive(), "sections/08-digests"))
        change(rows)
        plain = records(*sorted(rows.items(), key=place))
        return with_section("digests", frame(plain), records=count)

    return make


DICTIONARY_FRAME = b"\x28\xb5\x2f\xfd\x01\x58\x07" + frame(PLAIN)[6:]
LARGE_WINDOW_FRAME = b"\x28\xb5\x2f\xfd\x00\x88" + frame(PLAIN)[6:]
