"""Pieces of continuous backup: written, read, and refused when anything about them is not right."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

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
from heroctl_core.snapshot import change_segment as piece_module
from heroctl_core.snapshot.change_segment import (
    ChangeSegment,
    RevisionChanges,
    SegmentHeader,
    decode_segment,
    encode_segment,
    parse_segment_header,
)
from heroctl_core.state.secrets import KEYRING_KEY
from heroctl_core.state.tables import row_digest

KEY = BackupKey(b"k" * 32)
HEAD = SegmentHeader("c" * 32, ((1, "ab"), (2, "cd")), 2, 40, 44)
STEPS = (
    RevisionChanges(41, 1000, (("jobs", "web", b"a job"), ("ingress", "web", None))),
    RevisionChanges(43, 1000, ()),
    RevisionChanges(44, 2000, (("ext-flags", "dark", b""),)),
)
PIECE = ChangeSegment(
    HEAD, 2500, 9000, {"ext-flags": 3}, b"head", {"jobs": 7, "ext-flags": 2**256 - 1}, STEPS
)


def no_keyring(_: bytes) -> None:
    raise AssertionError("there is no row of a keyring")


def written(piece: ChangeSegment = PIECE) -> bytes:
    return encode_segment(piece, None, [KEY], no_keyring)


def with_head(data: bytes, **changes: object) -> bytes:
    """The same file with other fields in its first line."""
    line, _, rest = data.partition(b"\n")
    return (
        json.dumps({**json.loads(line), **changes}, separators=(",", ":")).encode() + b"\n" + rest
    )


def test_what_was_written_is_read() -> None:
    """Changes, time, versions and fingerprints come back; the head needs no key."""
    data = written()
    assert decode_segment(data, [KEY]) == PIECE
    assert parse_segment_header(data) == HEAD


def test_files_of_former_releases_are_read_for_ever() -> None:
    """This one was written with the first release that had them."""
    stored = Path(__file__).parents[2] / "vectors" / "releases" / "changes-1.piece"
    assert decode_segment(stored.read_bytes(), [KEY]) == PIECE


def test_it_is_small() -> None:
    """Thousands are made each day: one with little in it has little more than its keys."""
    assert len(written()) < 1000


def test_each_key_opens_it_also_one_of_which_only_the_public_half_was_there() -> None:
    """The wrappers are those of archives."""
    other = BackupKey(b"o" * 32)
    data = encode_segment(PIECE, None, [KEY, other.recipient], no_keyring)
    assert decode_segment(data, [KEY]) == decode_segment(data, [other]) == PIECE


def test_only_what_is_not_known_in_an_archive_is_left_out() -> None:
    """The machine's fingerprints also tell of tables that no archive has."""
    more = {**PIECE.fingerprints, "metrics": 1, "backups": 2, "staged-jobs": 3}
    assert decode_segment(written(replace(PIECE, fingerprints=more)), [KEY]) == PIECE


def test_the_keyrings_are_in_clear_inside() -> None:
    """New machines have only the backup key of the archive; each revision keeps its own keyring."""
    first = Keyring.create()
    second = first.with_new_key()
    rows = {b"row 1": first, b"row 2": second}
    steps = tuple(
        RevisionChanges(41 + i, 1000, (("keyring", KEYRING_KEY, row),))
        for i, row in enumerate(rows)
    )
    piece = replace(PIECE, steps=steps, fingerprints={"keyring": 5})
    found = decode_segment(encode_segment(piece, second, [KEY], rows.get), [KEY])
    opened = [Keyring.load(row or b"") for step in found.steps for _, _, row in step.changes]
    assert opened == [first, second]
    assert found.fingerprints == {"keyring": row_digest("keyring", KEYRING_KEY, second.export())}


def test_nothing_of_the_content_is_in_clear() -> None:
    """Neither a name nor a value nor a fingerprint, by which somebody could confirm a guess."""
    row = b"s3cret-value" * 5
    digest = row_digest("jobs", "a-name", row)
    steps = (RevisionChanges(41, 1000, (("jobs", "a-name", row),)),)
    data = written(replace(PIECE, steps=steps, fingerprints={"jobs": digest}))
    for told in (b"a-name", b"s3cret", digest.to_bytes(32), f"{digest:064x}".encode()):
        assert told not in data
    assert set(json.loads(data.partition(b"\n")[0])) == {
        *("format", "heroctl_version", "cluster_id", "lineage", "epoch", "after", "revision"),
        *("key_check", "keys"),
    }


def test_every_changed_byte_is_found() -> None:
    """Also one in the clear line: all of it is bound to what is sealed."""
    data = written()
    for at in range(len(data)):
        with pytest.raises(ArchiveError):
            decode_segment(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], [KEY])


def test_a_torn_file_is_found_wherever_it_ends() -> None:
    """An upload that broke off leaves no piece."""
    data = written()
    for size in range(len(data)):
        with pytest.raises(ArchiveError):
            decode_segment(data[:size], [KEY])
    with pytest.raises(Truncated):
        decode_segment(data[:100], [KEY])
    with pytest.raises(ArchiveError):
        decode_segment(data + b"\0", [KEY])


def test_the_sealed_part_of_another_piece_does_not_fit() -> None:
    """Head and content cannot be exchanged, even between pieces of one key."""
    one, other = written(), written(replace(PIECE, head=replace(HEAD, revision=45)))
    with pytest.raises(Damaged):
        decode_segment(one.partition(b"\n")[0] + b"\n" + other.partition(b"\n")[2], [KEY])


def test_a_file_commits_to_its_key() -> None:
    """AES-GCM alone would let somebody make a text that opens under two."""
    other = json.loads(written().partition(b"\n")[0])["keys"]
    with pytest.raises(Damaged, match="wrapped key belongs to another file"):
        decode_segment(with_head(written(), keys=other), [KEY])


def test_without_the_right_key_the_message_names_both() -> None:
    """Whoever restores learns which key file is missing."""
    other = BackupKey(b"o" * 32, source="other.key")
    with pytest.raises(WrongKey, match=rf"{KEY.key_id}.*{other.key_id} \(other.key\)"):
        decode_segment(written(), [other])
    with pytest.raises(NoKey, match=KEY.key_id):
        decode_segment(written(), [])


def test_without_a_key_nothing_is_written() -> None:
    """Changes have secrets of all kinds, and lie with strangers."""
    with pytest.raises(NoKey):
        encode_segment(PIECE, None, [], no_keyring)


def test_a_newer_file_names_the_release_that_reads_it() -> None:
    """By its format, or by rows of a kind that is new."""
    newer = with_head(written(), format=2, heroctl_version="9.1.0")
    with pytest.raises(UnsupportedVersion, match=r"format 2.*9\.1\.0"):
        parse_segment_header(newer)


def test_rows_of_an_unknown_kind_need_a_newer_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """What this release would leave out must not be restored without a word."""
    with monkeypatch.context() as patch:
        patch.setattr(piece_module, "SEGMENT_KINDS", {"jobs", "ingress", "planets"})
        data = written(replace(PIECE, steps=(RevisionChanges(41, 1, (("planets", "mars", b""),)),)))
    with pytest.raises(UnsupportedVersion, match="planets"):
        decode_segment(data, [KEY])


@pytest.mark.parametrize("data", [b"", b"hello\n", b"\x1f\x8b\x08", b"{}\n"])
def test_another_file_is_no_piece(data: bytes) -> None:
    """An archive, too, is refused by its first bytes."""
    with pytest.raises(NotAnArchive):
        parse_segment_header(data)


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
def test_a_first_line_that_nobody_writes_is_damaged(fields: dict[str, object]) -> None:
    """Before a key is asked for."""
    with pytest.raises(Damaged, match="invalid header line"):
        parse_segment_header(with_head(written(), **fields))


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
def test_changes_that_no_machine_made_are_neither_written_nor_read(
    steps: tuple[RevisionChanges, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Revisions and times ascend within the piece, rows are bytes."""
    bad = replace(PIECE, steps=steps)
    with pytest.raises(UsageError):
        written(bad)
    with monkeypatch.context() as patch:
        patch.setattr(piece_module, "_validate_segment", lambda _: [])
        data = written(bad)
    with pytest.raises(ArchiveError):
        decode_segment(data, [KEY])


@pytest.mark.parametrize(
    "content", [pack([]), pack(7), pack([[1, 2, {}, "", {}]]), pack([[1, 2, {}, b""]]), b"\xc1"]
)
def test_sealed_content_of_another_shape_is_damaged(
    content: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whoever has the public half of a key can seal anything."""
    with monkeypatch.context() as patch:
        patch.setattr(piece_module, "_serialize_content", lambda _: iter([content]))
        data = written()
    with pytest.raises(Damaged, match="invalid change segment content"):
        decode_segment(data, [KEY])


def test_more_than_a_file_holds_is_refused_on_both_sides(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A small file cannot ask for all memory; the writer hears it before anything is stored."""
    large = replace(PIECE, steps=(RevisionChanges(42, 1000, (("jobs", "web", bytes(100_000)),)),))
    data = written(large)
    monkeypatch.setattr(limits, "CHANGE_SEGMENT_BYTES", 99_999)
    with pytest.raises(UsageError, match="99999"):
        written(large)
    with pytest.raises(Damaged, match="99999"):
        decode_segment(data, [KEY])
