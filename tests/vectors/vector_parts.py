"""Fixed archive inputs, and builders for each format layer, to corrupt one layer at a time."""

from __future__ import annotations

import io
import json
import struct
import tarfile
import tempfile
from collections.abc import Callable, Mapping
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

import zstandard
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from heroctl_core.base.codec import RecordPacker, RecordUnpacker, pack, shard_for_key
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.crypto.stream import ChunkSealer
from heroctl_core.snapshot.archive import KeyWrapper, Record, Section, open_archive, write_archive
from heroctl_core.snapshot.container import GzipWriter, build_tar_header, format_checksums
from heroctl_core.snapshot.file_keys import FileKeys
from heroctl_core.snapshot.manifest import ManifestHeader

KEY = BackupKey(sha256(b"the public key of the test vectors").digest())
OTHER_KEY = BackupKey(sha256(b"another public key of the test vectors").digest())
FILE_KEY = sha256(b"the file key of the test vectors").digest()
OTHER_FILE_KEY = sha256(b"another file key of the test vectors").digest()
RELEASES = Path(__file__).with_name("releases")  # Snapshots of real nodes; see save_state.py.

_DATA_KEY = sha256(b"the data key of the test vectors").digest()
_DATA_KEY_ID = bytes.fromhex("28a896ef56912141")
KEYRING = Keyring.load(pack([1, bytes(range(16)), _DATA_KEY_ID, [[_DATA_KEY_ID, _DATA_KEY]]]))
# KEYRING.seal("db-password", b"correct horse"), made once: sealing draws a random nonce.
SEALED = bytes.fromhex(
    "0128a896ef56912141bf6b1512d24b7ce2722468ad055ff3dbb536cdee91046e6f"
    "19b8a76bf0b31e7cb8ed3635c02663f5d3"
)

TIME_MS = 1_777_172_400_000
HEADER = ManifestHeader(
    cluster_name="vectors",
    cluster_id="0123456789abcdef0123456789abcdef",
    lineage=((1, "a1b2c3d4"), (2, "e5f60718")),
    epoch=2,
    revision=41,
    raft_index=57,
    raft_term=3,
    created_ms=TIME_MS,
    time_ms=TIME_MS - 1234,
    node="node-1",
    # These stay fixed, whatever later releases use for new archives.
    compression_level=3,
    heroctl_version="0.1.0",
)

Members = dict[str, bytes]
Tables = dict[str, list[Record]]  # by section, in the order of an archive


def rows_of(*, keyring: bytes | None = None) -> Tables:
    """Return the valid archives' rows, which are readable but too incomplete to restore."""
    stamp = {"created_ms": TIME_MS, "created_revision": 7, "modified_ms": TIME_MS}
    tables = {
        "keyring": {"keyring": keyring or KEYRING.export()},
        "jobs": {
            name: pack({**stamp, "labels": {"team": "shop"}, "spec": pack({"image": image})})
            for name, image in (("web", "shop/web:2.14"), ("cron", "shop/cron:1"), ("größe", "g:1"))
        },
        "secrets": {"db-password": pack({**stamp, "metadata": {}, "sealed": SEALED})},
        "acl": {
            "policy/deployers": pack({**stamp, "rules": []}),
            "token/0011223344556677": pack({**stamp, "policies": ["deployers"]}),
        },
        "ingress": {"shop": pack({**stamp, "host": "shop.example.org", "job": "web"})},
        "nodes": {},
        "metrics": {"node_cpu_percent": pack({**stamp, "values": [0.25, 0.5]})},
    }
    return {name: sorted(table.items(), key=place) for name, table in tables.items()}


def place(record: Record) -> tuple[int, str]:
    """Return the sort key of a record."""
    return shard_for_key(record[0]), record[0]


def saved_rows() -> Tables:
    """Return restorable rows that a real node saved, without extension rows."""
    with open_archive(RELEASES / "schema-5.tar.gz", [KEY]) as saved:
        names = [entry.name for entry in saved.manifest.sections]
        return {name: list(saved.records(name)) for name in names[: names.index("digests")]}


SAVED = saved_rows()


def archive(
    key: KeyWrapper | None = KEY,
    *more_keys: KeyWrapper,
    header: ManifestHeader = HEADER,
    file_key: bytes = FILE_KEY,
    rows: Mapping[str, list[Record]] = SAVED,
    **options: Any,
) -> bytes:
    """Return a valid archive of these rows, which is unencrypted if `key` is None."""
    tables = {**rows} if key else {**rows, "keyring": [("keyring", b"(the keyring, wrapped)")]}
    sections = [Section(name, 1, records) for name, records in tables.items()]
    out = io.BytesIO()
    with tempfile.TemporaryDirectory() as spool:
        write_archive(
            out,
            sections,
            header,
            [] if key is None else [key, *more_keys],
            Path(spool),
            unencrypted=key is None,
            file_key=file_key,
            **options,
        )
    return out.getvalue()


def members_of(data: bytes) -> Members:
    """Return the content of each member by name, in order."""
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as tar:
        return {item.name: tar.extractfile(item).read() for item in tar}  # type: ignore[union-attr]


def wrap_in_gzip(tar: bytes) -> bytes:
    """Wrap a tar in the gzip layer."""
    out: list[bytes] = []
    writer = GzipWriter(out.append)
    writer.feed(tar)
    writer.finish()
    return b"".join(out)


def member(name: str, content: bytes, *, time_s: int = TIME_MS // 1000) -> bytes:
    """Encode one tar member."""
    return build_tar_header(name, len(content), time_s) + content + bytes(-len(content) % 512)


def encode_tar(members: Members) -> bytes:
    """Encode a whole tar."""
    return b"".join(member(*item) for item in members.items()) + bytes(1024)


def edit_header(header: bytes, offset: int, value: bytes) -> bytes:
    """Return a tar header with `value` at `offset`, and a valid checksum."""
    changed = header[:offset] + value + header[offset + len(value) :]
    blank = changed[:148] + b" " * 8 + changed[156:]
    return blank[:148] + b"%06o\0 " % sum(blank) + blank[156:]


def sign_members(members: Members, *, file_key: bytes = FILE_KEY) -> bytes:
    """Return an archive of these members with valid checksums and, if encrypted, seal."""
    inner = {name: data for name, data in members.items() if name not in ("SHA256SUMS", "SEAL")}
    sums = format_checksums((name, sha256(data).digest()) for name, data in inner.items())
    inner["SHA256SUMS"] = sums
    if "keys.json" in inner:
        inner["SEAL"] = FileKeys.from_file_key(file_key).seal(sums)
    return wrap_in_gzip(encode_tar(inner))


def with_manifest(change: Callable[[dict[str, Any]], object], data: bytes | None = None) -> bytes:
    """Return an archive with a modified manifest, and valid checksums and seal.

    Its chunks are still bound to the old manifest, so use it only for earlier stages.
    """
    members = members_of(archive() if data is None else data)
    tree = json.loads(members["manifest.json"])
    change(tree)
    return sign_members({**members, "manifest.json": json.dumps(tree, indent=2).encode() + b"\n"})


def with_section(
    name: str,
    frame: bytes,
    *,
    records: int | None = None,
    encrypted: bool = True,
    rows: Mapping[str, list[Record]] = SAVED,
) -> bytes:
    """Return a resealed archive in which one section's compressed bytes are replaced."""
    frozen_rows = tuple((table, tuple(records)) for table, records in rows.items())
    members, frames = _members_and_frames(frozen_rows, encrypted)
    tree = json.loads(members["manifest.json"])
    for entry in tree["sections"]:
        if entry["name"] == name and records is not None:
            entry["records"] = records
    manifest = json.dumps(tree, indent=2).encode() + b"\n"
    changed = {**members, "manifest.json": manifest}
    for path, old in frames.items():
        new = frame if path.endswith(f"-{name}") else old
        changed[path] = encrypt_frame(new, path, manifest) if encrypted else new
    return sign_members(changed)


@cache
def _members_and_frames(
    rows: tuple[tuple[str, tuple[Record, ...]], ...], encrypted: bool
) -> tuple[Members, Members]:
    """Build an archive once; tests replace one of its sections thousands of times."""
    data = archive(KEY if encrypted else None, rows={table: list(item) for table, item in rows})
    members = members_of(data)
    return members, {path: frame_of(data, path) for path in members if path.startswith("sections/")}


def frame_of(data: bytes, path: str) -> bytes:
    """Return the compressed bytes of a single-chunk section."""
    members = members_of(data)
    if "keys.json" not in members:
        return members[path]
    number = struct.pack(">I3xIB", section_number(path), 0, 1)
    binding = sha256(members["manifest.json"]).digest()
    return AESGCM(FileKeys.from_file_key(FILE_KEY).data).decrypt(number, members[path], binding)


def encrypt_frame(frame: bytes, path: str, manifest: bytes, *, file_key: bytes = FILE_KEY) -> bytes:
    """Encrypt a frame into the chunks of a section."""
    binding = sha256(manifest).digest()
    sealer = ChunkSealer(FileKeys.from_file_key(file_key).data, section_number(path), binding)
    return sealer.feed(frame) + sealer.finish()


def section_number(path: str) -> int:
    """Return a section's number, such as 2 for sections/02-jobs."""
    return int(path.removeprefix("sections/")[:2])


def frame(plain: bytes, **options: Any) -> bytes:
    """Compress `plain` as the writer does, unless `options` override that."""
    settings = {"write_content_size": False, "write_checksum": False, "write_dict_id": False}
    compressor = zstandard.ZstdCompressor(**(settings | options)).compressobj()
    return compressor.compress(plain) + compressor.flush()


def records(*items: Record) -> bytes:
    """Pack records."""
    return RecordPacker().pack(items)


def other_keys_json(key: BackupKey = KEY) -> bytes:
    """Return a valid keys.json of another archive."""
    return FileKeys.from_file_key(OTHER_FILE_KEY).build_keys_json([key])


def records_in(data: bytes, path: str) -> list[Record]:
    """Return the records of a single-chunk section."""
    plain = zstandard.ZstdDecompressor().decompressobj().decompress(frame_of(data, path))
    return RecordUnpacker(max_key_bytes=4096, max_row_bytes=2**20).feed(plain)
