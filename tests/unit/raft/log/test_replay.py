"""A log with valid checksums is still refused if a record is malformed or breaks a rule of Raft."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.errors import Damaged
from heroctl_core.raft.log import records, segments
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.log.scan import scan_log

LOG_ID = bytes(16)
SEGMENT_BYTES = 1024
CHECKPOINT = records.encode_checkpoint(records.make_initial_checkpoint(1, 5, None))
ENTRIES = records.encode_entry_head(2, 5, 0) + records.encode_entry_head(3, 5, 0)


def encode_record(kind: int, body: bytes) -> bytes:
    return bytes([kind]) + len(body).to_bytes(4) + body


def write_segment(directory: Path, *payloads: bytes) -> None:
    """Write a segment with one frame for each payload."""
    data = segments.encode_preamble(LOG_ID, 1, SEGMENT_BYTES)
    crc = 0
    for number, payload in enumerate(payloads, 1):
        frame, crc = records.encode_frame(number, crc, [payload], segments.derive_crc_salt(LOG_ID))
        data += frame
    (directory / segments.make_segment_name(1)).write_bytes(data.ljust(SEGMENT_BYTES, b"\0"))


INVALID_RECORDS = {
    "a record header is truncated": records.encode_commit(3)[:2],
    "a record extends beyond its frame": records.encode_entry_head(4, 5, 100),
    "an entry record is too short": encode_record(records.ENTRY, (4).to_bytes(8)),
    "a commit record has an invalid length": encode_record(records.COMMIT, b"x"),
    "a truncate record has an invalid length": encode_record(records.TRUNCATE, b"x"),
    "malformed reference to a Raft snapshot": encode_record(records.INSTALL, pack("1234")),
    "unknown record kind 99": encode_record(99, b""),
    "log entry 4 must have term 5 or later": records.encode_entry_head(4, 4, 0),
    "the term decreases from 5 to 4": records.encode_term(4, None),
    "truncated at 1": records.encode_truncate(1, 5),
    "truncated at 4": records.encode_truncate(4, 5),
    "with a Raft snapshot at 4": records.encode_compact(2, 5, DumpRef(4, 5, "", "dump")),
    "entry 2 has term 5, not 4": records.encode_compact(2, 4, DumpRef(3, 5, "", "dump")),
}


@pytest.mark.parametrize("problem", INVALID_RECORDS)
def test_invalid_record_is_damage(tmp_path: Path, problem: str) -> None:
    write_segment(tmp_path, CHECKPOINT, ENTRIES, INVALID_RECORDS[problem])
    with pytest.raises(Damaged, match=f"frame 3: .*{problem}"):
        scan_log(tmp_path)


@pytest.mark.parametrize(
    "payload", [CHECKPOINT + ENTRIES, records.encode_term(5, None)], ids=["more", "other"]
)
def test_segment_must_start_with_only_a_checkpoint(tmp_path: Path, payload: bytes) -> None:
    write_segment(tmp_path, payload)
    with pytest.raises(Damaged, match="must contain only the checkpoint"):
        scan_log(tmp_path)
