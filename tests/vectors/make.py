"""Generate the archives in this directory: `PYTHONPATH=. python tests/vectors/make.py`.

A valid archive is named good-WHAT.tar.gz. A damaged one is named STAGE-WHAT.ERROR.tar.gz, after the
reading stage that must refuse it and the expected error. All earlier stages are valid, including
the seal. docs/internals/archive-format.md lists the stages in order.

The rows of the older archives are not a valid state. The archives in damaged/ have the same damage
with restorable rows, so only the damage can stop a restore.

Committed archives never change, because every later release must read them correctly.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.vectors.corruptions import (
    DICTIONARY_FRAME,
    JOBS,
    LARGE_WINDOW_FRAME,
    PLAIN,
    bomb,
    change_member,
    corrupt_padding,
    deflate_content,
    digests,
    exchanged_manifest,
    flip_bit,
    foreign_tar,
    from_other_archive,
    gzip_with,
    headers,
    insert_members,
    jobs,
    jobs_header,
    keys_with,
    pax_header,
    raw_manifest,
    reorder_members,
    replace_in_manifest,
    second_symlink,
    set_field,
    share_of_nobody,
    short_block,
    swap_sections,
)
from tests.vectors.vector_parts import (
    KEY,
    OTHER_FILE_KEY,
    OTHER_KEY,
    archive,
    encode_tar,
    frame,
    member,
    members_of,
    other_keys_json,
    records,
    rows_of,
    sign_members,
    with_manifest,
    wrap_in_gzip,
)

STAGES = ("gzip", "tar", "manifest", "sums", "key", "seal", "chunk", "zstd", "records", "digests")
FOLDER = Path(__file__).parent
DAMAGED = FOLDER / "damaged"


@dataclass(frozen=True, slots=True)
class Case:
    """One damaged archive. `error` is the class name, and `words` occur in its message."""

    stage: str
    what: str
    error: str
    words: str
    make: Callable[[], bytes]

    @property
    def file_name(self) -> str:
        return f"{self.stage}-{self.what}.{self.error}.tar.gz"


GOOD: dict[str, Callable[[], bytes]] = {
    "encrypted": lambda: archive(rows=rows_of()),
    "extension": lambda: archive(rows=rows_of() | {"ext-billing": [("invoice/1", b"\x01")]}),
    "audit-head": lambda: archive(rows=rows_of(), audit_head=bytes(range(32))),
    "recipient": lambda: archive(OTHER_KEY, KEY.recipient, rows=rows_of()),
    "unencrypted": lambda: archive(None, rows=rows_of()),
}
BAD: tuple[Case, ...] = (
    Case("gzip", "empty-file", "Truncated", "ends too early", lambda: b""),
    Case("gzip", "cut-in-head", "Truncated", "ends too early", lambda: archive()[:7]),
    Case("gzip", "cut-in-block", "Truncated", "ends too early", lambda: archive()[:5000]),
    Case("gzip", "cut-in-trailer", "Truncated", "ends too early", lambda: archive()[:-3]),
    Case("gzip", "text", "NotAnArchive", "not a heroctl snapshot",
         lambda: b"kind: job\nname: web\n"),
    Case("gzip", "file-name", "NotAnArchive", "not a heroctl", lambda: gzip_with(8, b"snap.tar\0")),
    Case("gzip", "deflated", "NotAnArchive", "not a heroctl",
         lambda: deflate_content(encode_tar(members_of(archive())))),
    Case("gzip", "bomb", "NotAnArchive", "not a heroctl", lambda: deflate_content(bytes(10**7))),
    Case("gzip", "bit-flipped", "Damaged", "gzip checksum", lambda: flip_bit(archive(), 9000)),
    Case("gzip", "short-block", "Damaged", "invalid gzip block", short_block),
    Case("gzip", "second-member", "Damaged", "after the end",
         lambda: archive() + wrap_in_gzip(b"x")),
    Case("gzip", "byte-behind", "Damaged", "1 bytes after the end", lambda: archive() + b"\n"),
    Case("tar", "foreign", "NotAnArchive", "heroctl", foreign_tar),
    Case("tar", "no-tar", "NotAnArchive", "no ustar header", lambda: wrap_in_gzip(b"x" * 2048)),
    Case("tar", "no-end", "Truncated", "tar is truncated",
         lambda: wrap_in_gzip(encode_tar(members_of(archive()))[:-1024])),
    Case("tar", "one-end-block", "Damaged", "two zero blocks",
         lambda: wrap_in_gzip(encode_tar(members_of(archive()))[:-512])),
    Case("tar", "blocks-behind", "Damaged", "two zero blocks",
         lambda: wrap_in_gzip(encode_tar(members_of(archive())) + bytes(512))),
    Case("tar", "content-too-short", "Truncated", "ends too early",
         lambda: wrap_in_gzip(encode_tar(members_of(archive()))[:1024] )),
    Case("tar", "padding", "Damaged", "padding is not zero", corrupt_padding),
    Case("tar", "checksum", "Damaged", "plain ustar",
         lambda: headers(lambda name, head: flip_bit(head, 150) if "-jobs" in name else head)),
    Case("tar", "mode", "Damaged", "plain ustar", lambda: jobs_header(100, b"0000644\0")),
    Case("tar", "owner", "Damaged", "plain ustar", lambda: jobs_header(108, b"0001750\0")),
    Case("tar", "owner-name", "Damaged", "plain ustar", lambda: jobs_header(265, b"root")),
    Case("tar", "time", "Damaged", "timestamp differs", lambda: jobs_header(136, b"00000000001\0")),
    Case("tar", "size-as-binary", "Damaged", "plain ustar",
         lambda: jobs_header(124, b"\x80" + bytes(10) + b"\x40")),
    Case("tar", "hard-link", "Damaged", "plain ustar", lambda: jobs_header(156, b"1manifest.json")),
    Case("tar", "symbolic-link", "Damaged", "plain ustar",
         lambda: insert_members(second_symlink())),
    Case("tar", "sparse", "Damaged", "plain ustar", lambda: jobs_header(156, b"S")),
    Case("tar", "pax", "Damaged", "plain ustar", lambda: insert_members(pax_header())),
    Case("tar", "gnu-magic", "Damaged", "plain ustar", lambda: jobs_header(257, b"ustar  \0")),
    Case("tar", "leaves-folder", "Damaged", "unknown name",
         lambda: insert_members(member("../../etc/cron.d/x", b"x"))),
    Case("tar", "unknown-member", "Damaged", "list of members",
         lambda: insert_members(member("sections/09-ext-x", b"x"))),
    Case("tar", "member-twice", "Damaged", "list of members",
         lambda: insert_members(
             member("sections/02-jobs", members_of(archive())["sections/02-jobs"]))),
    Case("tar", "member-missing", "Damaged", "list of members",
         lambda: reorder_members(lambda names: [name for name in names if "-acl" not in name])),
    Case("tar", "seal-missing", "Damaged", "list of members",
         lambda: reorder_members(lambda n: n[:-1])),
    Case("tar", "other-order", "Damaged", "list of members",
         lambda: reorder_members(lambda n: [*n[:2], n[3], n[2], *n[4:]])),
    Case("manifest", "no-json", "Damaged", "strict JSON", lambda: raw_manifest(b"{")),
    Case("manifest", "no-object", "Damaged", "not a JSON object", lambda: raw_manifest(b"[]")),
    Case("manifest", "no-utf-8", "Damaged", "strict JSON",
         lambda: replace_in_manifest(b"vectors", b"\xff")),
    Case("manifest", "key-twice", "Damaged", "duplicate key",
         lambda: replace_in_manifest(b'"epoch": 2', b'"epoch": 2, "epoch": 3')),
    Case("manifest", "nan", "Damaged", "NaN",
         lambda: replace_in_manifest(b'"epoch": 2', b'"epoch": NaN')),
    Case("manifest", "infinite", "Damaged", "too large",
         lambda: replace_in_manifest(b'"epoch": 2', b'"epoch": 1e999')),
    Case("manifest", "control-character", "Damaged", "control characters",
         set_field("node", value="node\x1b[2J")),
    Case("manifest", "negative", "Damaged", "revision", set_field("revision", value=-1)),
    Case("manifest", "field-missing", "Damaged", "epoch", lambda: with_manifest(
         lambda tree: tree.pop("epoch"))),
    Case("manifest", "other-time", "Damaged", "creation time differs",
         set_field("created_at", value="2026-04-26T03:00:01Z")),
    Case("manifest", "format-2", "UnsupportedVersion", "format 2", set_field("format", value=2)),
    Case("manifest", "section-unknown", "UnsupportedVersion", "'rollouts'",
         set_field("sections", 3, "name", value="rollouts")),
    Case("manifest", "schema-2", "UnsupportedVersion", "schema version 2",
         set_field("sections", 1, "schema_version", value=2)),
    Case("manifest", "section-missing", "Damaged", "sections are", lambda: with_manifest(
         lambda tree: tree["sections"].pop(5))),
    Case("manifest", "section-twice", "Damaged", "sections are",
         set_field("sections", 2, "name", value="jobs")),
    Case("manifest", "chunk-size", "Damaged", "in chunks of",
         set_field("encryption", "chunk_bytes", value=2**30)),
    Case("manifest", "not-encrypted", "Damaged", "list of members",
         set_field("encryption", value=None)),
    Case("sums", "section", "Damaged", "sections/02-jobs: sha256",
         lambda: change_member("sections/02-jobs", lambda data: flip_bit(data, 3))),
    Case("sums", "manifest", "Damaged", "manifest.json: sha256",
         lambda: change_member("manifest.json", lambda data: data.replace(b"vectors", b"victors"))),
    Case("sums", "line-missing", "Damaged", "SHA256SUMS",
         lambda: change_member("SHA256SUMS", lambda data: data[: data.rindex(b"\n", 0, -1) + 1])),
    Case("key", "for-another", "WrongKey", "needs key", lambda: archive(OTHER_KEY)),
    Case("key", "wrapped-flipped", "Damaged", "keys.json: wrapped key", lambda: keys_with(
         "wrapped", "A" * 52 + "AA==")),
    Case("key", "of-another-archive", "Damaged", "does not belong",
         lambda: sign_members({**members_of(archive()), "keys.json": other_keys_json()},
                        file_key=OTHER_FILE_KEY)),
    Case("key", "check-changed", "Damaged", "does not belong",
         set_field("encryption", "key_check", value="0" * 64)),
    Case("key", "way-of-wrapping", "UnsupportedVersion", "X25519",
         lambda: keys_with("algorithm", "X25519")),
    Case("key", "id-twice", "Damaged", "listed twice",
         lambda: keys_with("key_id", KEY.key_id, slot=1)),
    Case("key", "wrapped-too-short", "Damaged", "wrapped has 40 bytes, not 72",
         lambda: keys_with("wrapped", "A" * 52 + "AA==", slot=1)),
    Case("key", "share-of-nobody", "Damaged", "keys.json: wrapped key", share_of_nobody),
    Case("key", "no-slot", "Damaged", "list of keys is empty",
         lambda: change_member("keys.json", lambda _: b'{"keys": []}', sign=True)),
    Case("seal", "of-another-key", "Damaged", "SEAL",
         lambda: sign_members(members_of(archive()), file_key=OTHER_FILE_KEY)),
    Case("seal", "sums-made-anew", "Damaged", "SEAL", lambda: wrap_in_gzip(encode_tar(
         {**members_of(change_member("sections/02-jobs", lambda d: flip_bit(d, 3), sign=True)),
          "SEAL": members_of(archive())["SEAL"]}))),
    Case("chunk", "bit-flipped", "Damaged", "02-jobs: chunk 1 of 1",
         lambda: change_member("sections/02-jobs", lambda data: flip_bit(data, 3), sign=True)),
    Case("chunk", "tag-cut", "Damaged", "02-jobs",
         lambda: change_member("sections/02-jobs", lambda data: data[:-1], sign=True)),
    Case("chunk", "none", "Damaged", "02-jobs",
         lambda: change_member("sections/02-jobs", lambda _: b"", sign=True)),
    Case("chunk", "sections-swapped", "Damaged", "chunk 1 of 1", swap_sections),
    Case("chunk", "from-another-archive", "Damaged", "02-jobs: chunk 1", from_other_archive),
    Case("chunk", "manifest-exchanged", "Damaged", "chunk 1 of 1", exchanged_manifest),
    Case("zstd", "no-frame", "Damaged", "zstd", jobs(b"this is no zstd frame")),
    Case("zstd", "empty", "Damaged", "zstd", jobs(b"")),
    Case("zstd", "bit-flipped", "Damaged", "02-jobs", jobs(flip_bit(frame(PLAIN), 20))),
    Case("zstd", "cut", "Damaged", "zstd: ends too early", jobs(frame(PLAIN)[:-1])),
    Case("zstd", "two-frames", "Damaged", "after the frame", jobs(frame(PLAIN) + frame(b""))),
    Case("zstd", "byte-behind", "Damaged", "after the frame", jobs(frame(PLAIN) + b"\0")),
    Case("zstd", "dictionary", "Damaged", "frame parameters", jobs(DICTIONARY_FRAME)),
    Case("zstd", "checksum", "Damaged", "frame parameters",
         jobs(frame(PLAIN, write_checksum=True))),
    Case("zstd", "window-128-mib", "Damaged", "zstd", jobs(LARGE_WINDOW_FRAME)),
    Case("zstd", "bomb", "Damaged", "02-jobs: record", jobs(bomb())),
    Case("records", "too-few", "Damaged", "3 records, the manifest says 4", jobs(frame(PLAIN), 4)),
    Case("records", "too-many", "Damaged", "more than the 2", jobs(frame(PLAIN), 2)),
    Case("records", "cut", "Damaged", "2 records", jobs(frame(PLAIN[:-1]))),
    Case("records", "no-pair", "Damaged", "not a pair", jobs(frame(b"\x91\xa1a"), 1)),
    Case("records", "row-is-text", "Damaged", "does not have a text key and a binary row",
         jobs(frame(b"\x92\xa1a\xa1b"), 1)),
    Case("records", "other-order", "Damaged", "not ordered", jobs(frame(records(*JOBS[::-1])))),
    Case("records", "key-twice", "Damaged", "not ordered",
         jobs(frame(records(JOBS[0], JOBS[0], JOBS[1])))),
    Case("records", "key-too-long", "Damaged", "not msgpack",
         jobs(frame(records(("k" * 5000, b""))), 1)),
    Case("digests", "other-row", "Damaged", "fingerprint",
         jobs(frame(records(*JOBS[:2], (JOBS[2][0], b"other"))))),
    Case("digests", "missing", "Damaged", "one fingerprint for each",
         digests(lambda rows: rows.pop("acl"), 6)),
    Case("digests", "unknown", "Damaged", "one fingerprint for each",
         digests(lambda rows: rows.update(more=bytes(32)), 8)),
    Case("digests", "short", "Damaged", "one fingerprint for each",
         digests(lambda rows: rows.update(acl=bytes(31)))),
)  # fmt: skip


def main() -> None:
    """Write the archives that do not exist yet."""
    made = {FOLDER / f"good-{what}.tar.gz": make for what, make in GOOD.items()}
    made |= {DAMAGED / case.file_name: case.make for case in BAD}
    for path, make in made.items():
        if not path.exists() or "--again" in sys.argv:
            path.write_bytes(make())
            print(path.relative_to(FOLDER), file=sys.stderr)
    found = {*FOLDER.glob("*.tar.gz"), *DAMAGED.iterdir()}
    for stray in sorted(found - made.keys()):
        print(f"no case makes {stray.relative_to(FOLDER)}", file=sys.stderr)


if __name__ == "__main__":
    main()
