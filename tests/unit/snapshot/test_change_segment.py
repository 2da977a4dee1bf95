"""Tests for encoding, decoding and validating change segments."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import (
    ArchiveError,
    Damaged,
    NoKey,
    NotAnArchive,
    Truncated,
    UnsupportedVersion,
    UsageError,
    WrongKey,
)
from heroctl_core.snapshot import change_segment as segment_module
from heroctl_core.snapshot.change_segment import (
    ChangeSegment,
    RevisionChanges,
    SegmentHeader,
    _parse_segment_header_line,
    decode_segment,
    encode_segment,
    read_key_ids,
)
from heroctl_core.state.secrets import KEYRING_KEY
from heroctl_core.state.tables import row_digest
from tests.harness.paths import VECTORS
from tests.harness.work import measure_peak_bytes

KEY = BackupKey(b"k" * 32)
HEAD = SegmentHeader("c" * 32, ((1, "ab"), (2, "cd")), 2, 40, 44)
STEPS = (
    RevisionChanges(41, 1000, (("jobs", "web", b"a job"), ("ingress", "web", None))),
    RevisionChanges(43, 1000, ()),
    RevisionChanges(44, 2000, (("ext-flags", "dark", b""),)),
)
SEGMENT = ChangeSegment(
    HEAD, 2500, 9000, {"ext-flags": 3}, b"head", {"jobs": 7, "ext-flags": 2**256 - 1}, STEPS
)


def no_keyring(_: bytes) -> None:
    raise AssertionError("there is no row of a keyring")


def encode_test_segment(segment: ChangeSegment = SEGMENT) -> bytes:
    return encode_segment(segment, None, [KEY], no_keyring).tobytes()


def with_head(data: bytes, **changes: object) -> bytes:
    """Return the segment with `changes` applied to its header line."""
    line, _, rest = data.partition(b"\n")
    return (
        json.dumps({**json.loads(line), **changes}, separators=(",", ":")).encode() + b"\n" + rest
    )


def test_segment_round_trips_and_header_needs_no_key() -> None:
    data = encode_test_segment()
    assert decode_segment(data, [KEY]) == SEGMENT
    assert _parse_segment_header_line(data, "changes").head == HEAD


def test_segment_from_the_first_release_is_readable() -> None:
    stored = VECTORS / "releases" / "changes-1.piece"
    assert decode_segment(stored.read_bytes(), [KEY]) == SEGMENT


def test_small_segment_stays_under_a_kilobyte() -> None:
    """Thousands are written each day."""
    assert len(encode_test_segment()) < 1000


def test_decoding_holds_the_rows_only_once() -> None:
    """A restore test decodes large segments beside two copies of the state."""
    row = bytes(50_000)
    changes = tuple(("jobs", f"job-{number}", row) for number in range(160))
    large = replace(SEGMENT, steps=(RevisionChanges(41, 1000, changes),))
    data = encode_test_segment(large)
    assert decode_segment(data, [KEY]) == large
    assert measure_peak_bytes(lambda: decode_segment(data, [KEY])) < 1.5 * len(changes) * len(row)


def test_every_key_and_recipient_can_open_it() -> None:
    other = BackupKey(b"o" * 32)
    data = encode_segment(SEGMENT, None, [KEY, other.recipient], no_keyring).tobytes()
    assert decode_segment(data, [KEY]) == decode_segment(data, [other]) == SEGMENT


def test_fingerprints_of_unarchived_tables_are_omitted() -> None:
    more = {**SEGMENT.fingerprints, "metrics": 1, "backups": 2, "staged-jobs": 3}
    assert (
        decode_segment(encode_test_segment(replace(SEGMENT, fingerprints=more)), [KEY]) == SEGMENT
    )


def test_keyrings_are_unwrapped_inside_the_segment() -> None:
    """A new machine has only the backup key."""
    first = Keyring.create()
    second = first.with_new_key()
    rows = {b"row 1": first, b"row 2": second}
    steps = tuple(
        RevisionChanges(41 + i, 1000, (("keyring", KEYRING_KEY, row),))
        for i, row in enumerate(rows)
    )
    segment = replace(SEGMENT, steps=steps, fingerprints={"keyring": 5})
    found = decode_segment(encode_segment(segment, second, [KEY], rows.get), [KEY])
    opened = [Keyring.load(row or b"") for step in found.steps for _, _, row in step.changes]
    assert opened == [first, second]
    assert found.fingerprints == {"keyring": row_digest("keyring", KEYRING_KEY, second.export())}


def test_other_changes_in_the_revision_of_a_keyring_are_stored_unchanged() -> None:
    keyring = Keyring.create()
    others = (("secrets", "db", b"sealed"), ("keyring", KEYRING_KEY, None))
    step = RevisionChanges(41, 1000, (*others, ("keyring", KEYRING_KEY, b"wrapped")))
    data = encode_segment(replace(SEGMENT, steps=(step,)), keyring, [KEY], lambda _: keyring)
    [stored] = decode_segment(data, [KEY]).steps
    assert stored.changes == (*others, ("keyring", KEYRING_KEY, keyring.export()))


def test_no_content_appears_in_plaintext() -> None:
    """Even a fingerprint would let an attacker confirm a guess."""
    row = b"s3cret-value" * 5
    digest = row_digest("jobs", "a-name", row)
    steps = (RevisionChanges(41, 1000, (("jobs", "a-name", row),)),)
    data = encode_test_segment(replace(SEGMENT, steps=steps, fingerprints={"jobs": digest}))
    for plaintext in (b"a-name", b"s3cret", digest.to_bytes(32), f"{digest:064x}".encode()):
        assert plaintext not in data
    assert set(json.loads(data.partition(b"\n")[0])) == {
        *("format", "heroctl_version", "cluster_id", "lineage", "epoch", "after", "revision"),
        *("key_check", "keys"),
    }


def test_every_changed_byte_is_detected() -> None:
    data = encode_test_segment()
    for at in range(len(data)):
        with pytest.raises(ArchiveError):
            decode_segment(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], [KEY])


def test_every_truncation_is_detected() -> None:
    data = encode_test_segment()
    for size in range(len(data)):
        with pytest.raises(ArchiveError):
            decode_segment(data[:size], [KEY])
    with pytest.raises(Truncated):
        decode_segment(data[:100], [KEY])
    with pytest.raises(ArchiveError):
        decode_segment(data + b"\0", [KEY])


def test_header_and_body_of_different_segments_do_not_match() -> None:
    one = encode_test_segment()
    other = encode_test_segment(replace(SEGMENT, head=replace(HEAD, revision=45)))
    with pytest.raises(Damaged):
        decode_segment(one.partition(b"\n")[0] + b"\n" + other.partition(b"\n")[2], [KEY])


def test_segment_commits_to_its_key() -> None:
    """AES-GCM alone allows a ciphertext that decrypts under two keys."""
    other = json.loads(encode_test_segment().partition(b"\n")[0])["keys"]
    with pytest.raises(Damaged, match="wrapped key belongs to another file"):
        decode_segment(with_head(encode_test_segment(), keys=other), [KEY])


def test_wrong_key_error_names_needed_and_given_ids() -> None:
    other = BackupKey(b"o" * 32, source="other.key")
    with pytest.raises(WrongKey, match=rf"{KEY.key_id}.*{other.key_id} \(other.key\)"):
        decode_segment(encode_test_segment(), [other])
    with pytest.raises(NoKey, match=KEY.key_id):
        decode_segment(encode_test_segment(), [])


def test_encoding_requires_a_key() -> None:
    with pytest.raises(NoKey):
        encode_segment(SEGMENT, None, [], no_keyring)


def test_newer_format_names_the_required_release() -> None:
    newer = with_head(encode_test_segment(), format=2, heroctl_version="9.1.0")
    with pytest.raises(UnsupportedVersion, match=r"format 2.*9\.1\.0"):
        read_key_ids(newer)


def test_unknown_row_kind_is_unsupported(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(segment_module, "SEGMENT_KINDS", {"jobs", "ingress", "planets"})
        data = encode_test_segment(
            replace(SEGMENT, steps=(RevisionChanges(41, 1, (("planets", "mars", b""),)),))
        )
    with pytest.raises(UnsupportedVersion, match="planets"):
        decode_segment(data, [KEY])


@pytest.mark.parametrize("data", [b"", b"hello\n", b"\x1f\x8b\x08", b"{}\n"])
def test_other_file_is_not_a_segment(data: bytes) -> None:
    with pytest.raises(NotAnArchive):
        read_key_ids(data)


@pytest.mark.parametrize(
    "fields",
    [
        {"after": 44},
        {"after": -1},
        {"revision": "44"},
        {"epoch": True},
        {"lineage": [[0, "ab"]]},
        {"cluster_id": None},
        {"keys": []},
        {"heroctl_version": "a b"},
    ],
)
def test_invalid_header_line_is_damage(fields: dict[str, object]) -> None:
    with pytest.raises(Damaged, match="invalid header line"):
        read_key_ids(with_head(encode_test_segment(), **fields))


@pytest.mark.parametrize(
    "steps",
    [
        (RevisionChanges(40, 1000, ()),),
        (RevisionChanges(45, 1000, ()),),
        (RevisionChanges(42, 1000, ()), RevisionChanges(42, 1000, ())),
        (RevisionChanges(42, 1000, ()), RevisionChanges(43, 999, ())),
        (RevisionChanges(42, 2501, ()),),
        (RevisionChanges(42, 1000, (("metrics", "cpu", b""),)),),
        (RevisionChanges(42, 1000, (("jobs", b"web", b""),)),),  # type: ignore[arg-type]
        (RevisionChanges(42, 1000, (("jobs", "web", "text"),)),),  # type: ignore[arg-type]
    ],
)
def test_invalid_changes_are_neither_written_nor_read(
    steps: tuple[RevisionChanges, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    bad = replace(SEGMENT, steps=steps)
    with pytest.raises(UsageError):
        encode_test_segment(bad)
    with monkeypatch.context() as patch:
        patch.setattr(segment_module, "_validate_segment", lambda *_: [])
        data = encode_test_segment(bad)
    with pytest.raises(ArchiveError):
        decode_segment(data, [KEY], as_summary=True)
    with pytest.raises(ArchiveError):
        decode_segment(data, [KEY])


@pytest.mark.parametrize(
    "content",
    [
        pack([]),
        pack(7),
        pack([[1, 2, {}, "", {}]]),
        pack([[1, None, {}, b"", {}]]),
        pack([[1, 2, {}, b""]]),
        b"\xc1",
    ],
)
def test_malformed_encrypted_content_is_damage(
    content: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Anyone with the public key can encrypt arbitrary content."""
    with monkeypatch.context() as patch:
        patch.setattr(segment_module, "_serialize_segment_content", lambda _: iter([content]))
        data = encode_test_segment()
    with pytest.raises(Damaged, match="invalid change segment content"):
        decode_segment(data, [KEY])


@pytest.mark.parametrize("extra", [b"\x00", b"\x92", bytes(300_000)], ids=["value", "part", "long"])
def test_content_after_the_changes_is_damage(extra: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    content = [*segment_module._serialize_segment_content(SEGMENT), extra]
    monkeypatch.setattr(segment_module, "_serialize_segment_content", lambda _: iter(content))
    with pytest.raises(Damaged, match="invalid change segment content"):
        decode_segment(encode_test_segment(), [KEY])


def test_content_that_ends_early_is_damage(monkeypatch: pytest.MonkeyPatch) -> None:
    content = [b"".join(segment_module._serialize_segment_content(SEGMENT))[:-1]]
    monkeypatch.setattr(segment_module, "_serialize_segment_content", lambda _: iter(content))
    with pytest.raises(Damaged, match="invalid change segment content"):
        decode_segment(encode_test_segment(), [KEY])


def test_size_limit_applies_to_writing_and_reading(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    large = replace(SEGMENT, steps=(RevisionChanges(42, 1000, (("jobs", "web", bytes(100_000)),)),))
    data = encode_test_segment(large)
    monkeypatch.setattr(limits, "CHANGE_SEGMENT_BYTES", 99_999)
    with pytest.raises(UsageError, match="99999"):
        encode_test_segment(large)
    with pytest.raises(Damaged, match="99999"):
        decode_segment(data, [KEY])
