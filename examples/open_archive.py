"""Verify a snapshot and print its records as JSON lines, without HeroCtl.

Usage: python open_archive.py SNAPSHOT [KEY_FILE]

The output contains all secrets in plaintext. docs/internals/archive-format.md specifies the format.
"""

import base64
import hashlib
import hmac
import json
import struct
import sys
import tarfile
import zlib
from collections.abc import Collection, Iterator
from typing import Any

import msgpack
import zstandard
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap


def check(is_right: bool, what: str) -> None:
    if not is_right:
        sys.exit(f"damaged: {what}")


def hkdf(secret: bytes, info: bytes, salt: bytes | None = None) -> bytes:
    return HKDF(algorithm=SHA256(), length=32, salt=salt, info=info).derive(secret)


def derive(use: bytes) -> bytes:
    return hkdf(file_key, b"heroctl archive v1 " + use)


def choose_key_id(key_ids: Collection[str]) -> str:
    """Return the first of these key ids for which a key was given."""
    found = [key_id for key_id in key_ids if key_id in keys]
    if not found:
        sys.exit(f"wrong key: given is {', '.join(keys) or 'none'}, needed {' or '.join(key_ids)}")
    return found[0]


def unwrap(slot: dict[str, str]) -> bytes:
    backup_key = key = keys[slot["key_id"]]
    wrapped = base64.b64decode(slot["wrapped"])
    if slot["algorithm"] != "AES-256-KW":  # wrapped for a recipient
        share, wrapped = wrapped[:32], wrapped[32:]
        private = X25519PrivateKey.from_private_bytes(hkdf(backup_key, b"heroctl recipient v1"))
        shared = private.exchange(X25519PublicKey.from_public_bytes(share))
        salt = share + private.public_key().public_bytes_raw()
        key = hkdf(shared, b"heroctl recipient v1 wrap", salt)
    return aes_key_unwrap(key, wrapped)


def read_keyring(row: bytes) -> dict[bytes, bytes]:
    """Return the data keys by id."""
    found = msgpack.unpackb(row)
    if isinstance(found, dict):  # an unencrypted archive stores the keyring wrapped
        head, nonce, text = (found["wrapped"][a:b] for a, b in ((0, 9), (9, 21), (21, None)))
        key = hkdf(keys[choose_key_id([head[1:].hex()])], b"heroctl keyring v1")
        found = msgpack.unpackb(AESGCM(key).decrypt(nonce, text, head))
    return dict(found[3])


def open_sealed(name: str, sealed: bytes) -> dict[str, str]:
    key_id, nonce, text = sealed[1:9], sealed[9:21], sealed[21:]
    binding = b"heroctl secret v1" + name.encode() + key_id
    value = AESGCM(data_keys[key_id]).decrypt(nonce, text, binding)
    try:
        return {"value": value.decode()}
    except UnicodeDecodeError:
        return {"value_base64": base64.b64encode(value).decode()}


def read_varint(points: Iterator[int]) -> int:
    number = shift = 0
    for byte in points:
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return number
    sys.exit("damaged: metric samples")


def decode_zigzag(number: int) -> int:
    return -(number + 1 >> 1) if number & 1 else number >> 1


def decode_samples(key: str, row: dict[str, Any]) -> list[list[float]]:
    """Return pairs of time in milliseconds and value."""
    found, points, left = [], iter(row["points"]), row["count"]
    time_ms, step_ms, units = int(key.rpartition("/")[2]) * 21_600_000, 0, 0
    rise = 0 if "rise" in row else None
    for _ in range(left):
        token = read_varint(points)
        if token & 1:
            step_ms += decode_zigzag(read_varint(points))
        time_ms += step_ms
        if token & 2:
            [value] = struct.unpack(">d", bytes(next(points) for _ in range(8)))
        else:
            change = decode_zigzag(token >> 2) + (rise or 0)
            if rise is not None and found:
                rise = rise + (change - rise + 2 >> 2) if change >= 0 else None
            units += change
            value = units / 10 ** row["scale"]
        found.append([time_ms, value])
    return found


SETTINGS = "ext-heroctl-settings"


def decode_row(section: str, key: str, row: bytes) -> object:
    """Convert a row to JSON-compatible values."""
    if section in ("keyring", "digests") or (section.startswith("ext-") and section != SETTINGS):
        return row.hex()
    fields = msgpack.unpackb(row)
    for name in ({"value"} if section == SETTINGS else {"spec", "status"}) & fields.keys():
        fields[name] = msgpack.unpackb(fields[name])
    if "history" in fields:
        fields["history"] = [decode_row(section, key, former) for former in fields["history"]]
    if "sealed" in fields:
        fields |= open_sealed(key, fields.pop("sealed"))
    if "points" in fields:
        fields["samples"] = decode_samples(key, fields)
        del fields["points"]
    return fields


archive, *key_files = sys.argv[1:]
with tarfile.open(archive) as tar:
    members = {item.name: tar.extractfile(item).read() for item in tar}
manifest = json.loads(members["manifest.json"])
check(manifest["format"] == 1, "this recipe reads format 1")

listed = [name for name in members if name not in ("SHA256SUMS", "SEAL")]
sums = "".join(f"{hashlib.sha256(members[name]).hexdigest()}  {name}\n" for name in listed)
check(members["SHA256SUMS"] == sums.encode(), "SHA256SUMS")

keys = {}
for path in key_files:
    with open(path, "rb") as file:
        key = base64.b64decode(file.read())
    keys[hmac.digest(key, b"heroctl key id", "sha256")[:8].hex()] = key

encryption = manifest["encryption"]
if encryption:
    slots = {slot["key_id"]: slot for slot in json.loads(members["keys.json"])["keys"]}
    file_key = unwrap(slots[choose_key_id(slots)])
    check(derive(b"commit").hex() == encryption["key_check"], "key_check")
    seal = hmac.digest(derive(b"mac"), members["SHA256SUMS"], "sha256").hex() + "\n"
    check(members["SEAL"] == seal.encode(), "SEAL")
    cipher, binding = AESGCM(derive(b"data")), hashlib.sha256(members["manifest.json"]).digest()

sections, fingerprints = {}, {}
for number, entry in enumerate(manifest["sections"], 1):
    name = entry["name"]
    frame = members[f"sections/{number:02d}-{name}"]
    if encryption:
        size = encryption["chunk_bytes"] + 16
        chunks = [frame[start : start + size] for start in range(0, len(frame), size)]
        frame = b""
        for counter, chunk in enumerate(chunks):
            nonce = struct.pack(">I3xIB", number, counter, counter == len(chunks) - 1)
            frame += cipher.decrypt(nonce, chunk, binding)
    records = msgpack.Unpacker(max_buffer_size=0)
    records.feed(
        zstandard.ZstdDecompressor(max_window_size=2**23).decompressobj().decompress(frame)
    )
    sections[name] = [(key, row) for key, row in records]
    check(len(sections[name]) == entry["records"], f"number of records in {name}")
    order = [(zlib.crc32(key.encode()) % 64, key.encode()) for key, _ in sections[name]]
    check(order == sorted(set(order)), f"order of the records in {name}")
    total = 0
    for key, row in sections[name]:
        head = name.encode() + b"\0" + struct.pack(">I", len(key.encode())) + key.encode()
        total += int.from_bytes(hashlib.sha256(head + row).digest(), "big")
    fingerprints[name] = total % 2**256

for name, digest in sections["digests"]:
    if name != "audit/head":
        check(fingerprints[name] == int.from_bytes(digest, "big"), f"fingerprint of {name}")

data_keys = read_keyring(sections["keyring"][0][1]) if sections["keyring"] else {}
for name, records in sections.items():
    for key, row in records:
        found = {"section": name, "key": key, "row": decode_row(name, key, row)}
        print(json.dumps(found, ensure_ascii=False, default=bytes.hex))
