"""Tests for the Raft log with torn writes, flipped bits, and missing or foreign files."""

from __future__ import annotations

import itertools
import mmap
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core.errors import ArchiveError, Damaged, LogFault, NotAnArchive, UnsupportedVersion
from heroctl_core.raft.log import records, segments
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.log.scan import scan_log
from tests.harness.example_counts import sample_cases

SEGMENT = 64 * 1024
PAGE = 4096


def fill(log: RaftLog, count: int, *, size: int = 200, term: int = 1) -> None:
    for index in range(log.last_index + 1, log.last_index + 1 + count):
        log.append(bytes([index % 251]) * size, index, term)
        log.sync()


def frame_ends(folder: Path) -> int:
    return scan_log(folder).end


def last_file(folder: Path) -> Path:
    return sorted(folder.iterdir())[-1]


def reopened(folder: Path) -> RaftLog:
    log = RaftLog.open(folder, segment_bytes=SEGMENT)
    log.close()
    return log


def content(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "log"


def log_with_last_frame(folder: Path, size: int) -> tuple[Path, int, int]:
    """Write 5 entries in 4 frames; return the file and the last frame's start and end."""
    log = RaftLog.create(folder, segment_bytes=SEGMENT)
    fill(log, 3)
    start = frame_ends(folder)
    log.append(b"x" * size, 5, 1)
    log.append(b"y" * size, 6, 1)
    log.sync()
    log.close()
    return last_file(folder), start, frame_ends(folder)


def test_last_frame_torn_at_any_byte_is_truncated(folder: Path) -> None:
    path, start, _ = log_with_last_frame(folder, 40)
    whole = path.read_bytes()
    # The log id is random, so the CRC may end in zeros, which truncation cannot change.
    for cut in range(start, len(whole.rstrip(b"\0"))):
        path.write_bytes(whole[:cut] + bytes(len(whole) - cut))
        log = reopened(folder)
        assert log.last_index == 4, cut
        assert path.read_bytes() == whole[:start] + bytes(len(whole) - start)
    path.write_bytes(whole)
    assert reopened(folder).last_index == 6


def test_last_frame_missing_any_pages_is_truncated(folder: Path) -> None:
    path, start, end = log_with_last_frame(folder, 9000)
    whole = path.read_bytes()
    pages = range(start // PAGE, end // PAGE + 1)
    assert len(pages) == 5
    for missing in itertools.chain.from_iterable(
        itertools.combinations(pages, n) for n in range(1, len(pages) + 1)
    ):
        torn = bytearray(whole)
        for page in missing:
            first = max(page * PAGE, start)
            last = min((page + 1) * PAGE, end)
            torn[first:last] = bytes(last - first)
        path.write_bytes(torn)
        assert reopened(folder).last_index == 4, missing
        assert not any(path.read_bytes()[start:])


def test_log_accepts_entries_after_a_torn_write(folder: Path) -> None:
    path, start, end = log_with_last_frame(folder, 9000)
    whole = path.read_bytes()
    path.write_bytes(whole[: start + 5000] + bytes(len(whole) - start - 5000))
    log = RaftLog.open(folder, segment_bytes=SEGMENT)
    fill(log, 500, term=2)
    log.close()
    assert [term for _, _, term in reopened(folder).entries] == [0, 1, 1, 1] + [2] * 500
    assert end < len(whole)


def test_torn_write_is_not_searched_in_a_mapping(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before Python 3.11.5, such a search can crash, depending on what follows the mapping."""

    class UnsearchableMapping(mmap.mmap):
        find = rfind = None

    path, start, _ = log_with_last_frame(folder, 9000)
    whole = path.read_bytes()
    path.write_bytes(whole[: start + 5000] + bytes(len(whole) - start - 5000))
    monkeypatch.setattr(mmap, "mmap", UnsearchableMapping)
    assert reopened(folder).last_index == 4


def test_later_header_that_ends_in_zeros_is_damage(folder: Path) -> None:
    path, start, end = log_with_last_frame(folder, 40)
    scan = scan_log(folder)
    salt = segments.derive_crc_salt(scan.log_id)
    frames = (records.encode_frame(scan.frame_number + 1, n, [], salt) for n in itertools.count())
    heads = (frame[: records.HEAD_BYTES] for frame, _ in frames)
    head = next(head for head in heads if head.endswith(b"\0"))
    damaged = bytearray(path.read_bytes())
    damaged[start] ^= 0x10
    damaged[end : end + len(head)] = head
    path.write_bytes(damaged)
    with pytest.raises(Damaged, match=f"a later frame follows at byte {end}\n"):
        scan_log(folder)


def test_flipped_bit_in_the_last_frame_is_a_torn_write(folder: Path) -> None:
    """The two cannot be distinguished. Earlier frames are kept."""
    path, start, end = log_with_last_frame(folder, 40)
    whole = path.read_bytes()
    for at in range(start, end):
        flipped = bytearray(whole)
        flipped[at] ^= 0x10
        path.write_bytes(flipped)
        assert reopened(folder).last_index == 4, at


def test_flipped_bit_in_an_earlier_frame_is_damage(folder: Path) -> None:
    path, start, _ = log_with_last_frame(folder, 40)
    whole = path.read_bytes()
    for at in sample_cases(range(start)):
        flipped = bytearray(whole)
        flipped[at] ^= 0x10
        path.write_bytes(flipped)
        with pytest.raises(ArchiveError) as caught:
            reopened(folder)
        assert str(path) in caught.value.message
        assert "rejoin as a new member" in str(caught.value.hint)
        assert path.read_bytes() == flipped


def test_damage_error_names_file_and_offset(folder: Path) -> None:
    path, start, _ = log_with_last_frame(folder, 40)
    whole = bytearray(path.read_bytes())
    whole[start - 10] ^= 1
    path.write_bytes(whole)
    with pytest.raises(Damaged, match=r"segment at byte \d+: frame 4 is invalid, but a later"):
        reopened(folder)


def test_damaged_frame_before_a_torn_one_is_damage(folder: Path) -> None:
    """The header of a torn frame proves that the previous frame was durable."""
    path, start, end = log_with_last_frame(folder, 40)
    whole = bytearray(path.read_bytes())
    whole[start - 10] ^= 1
    whole[end - 10] ^= 1
    path.write_bytes(whole)
    with pytest.raises(Damaged, match="frame 4 is invalid"):
        reopened(folder)


def test_zeroed_sector_in_the_middle_is_damage(folder: Path) -> None:
    log = RaftLog.create(folder, segment_bytes=SEGMENT)
    fill(log, 100)
    log.close()
    path = last_file(folder)
    whole = bytearray(path.read_bytes())
    whole[PAGE : 2 * PAGE] = bytes(PAGE)
    path.write_bytes(whole)
    with pytest.raises(Damaged, match="but a later frame follows"):
        reopened(folder)


def test_frames_inside_entry_data_are_not_mistaken_for_frames(folder: Path) -> None:
    other = RaftLog.create(folder.parent / "other", segment_bytes=SEGMENT)
    fill(other, 50)
    other.close()
    evil = last_file(folder.parent / "other").read_bytes()[:20000]
    log = RaftLog.create(folder, segment_bytes=SEGMENT)
    fill(log, 1)
    start = frame_ends(folder)
    log.append(evil, 3, 1)
    log.sync()
    log.close()
    path = last_file(folder)
    whole = bytearray(path.read_bytes())
    whole[start : start + 10] = bytes(10)
    path.write_bytes(whole)
    assert reopened(folder).last_index == 2


class TestSegments:
    """A log of several segments."""

    @pytest.fixture
    def files(self, folder: Path) -> list[Path]:
        log = RaftLog.create(folder, segment_bytes=SEGMENT)
        fill(log, 60, size=5000)
        log.close()
        files = sorted(folder.iterdir())
        assert len(files) >= 4
        return files

    def test_missing_middle_segment_is_damage(self, folder: Path, files: list[Path]) -> None:
        files[2].unlink()
        before = content(folder)
        with pytest.raises(Damaged, match=f"segment {files[2].name} is missing; entry 2"):
            reopened(folder)
        assert content(folder) == before

    def test_missing_first_segment_is_damage(self, folder: Path, files: list[Path]) -> None:
        files[0].unlink()
        with pytest.raises(Damaged, match=f"segment {files[0].name} is missing"):
            reopened(folder)

    def test_empty_log_directory_is_damage(self, folder: Path, files: list[Path]) -> None:
        for path in files:
            path.unlink()
        with pytest.raises(Damaged, match="there is no segment"):
            reopened(folder)

    def test_missing_log_directory_is_named(self, folder: Path) -> None:
        with pytest.raises(LogFault, match=r"cannot read the log in .*log: [a-z ]+(\nhint: |$)"):
            reopened(folder)

    def test_bad_last_frame_of_an_earlier_segment_is_damage(
        self, folder: Path, files: list[Path]
    ) -> None:
        """Only the last segment can end in a torn write."""
        data = bytearray(files[1].read_bytes())
        end = len(bytes(data).rstrip(b"\0"))
        data[end - 5] ^= 1
        files[1].write_bytes(data)
        with pytest.raises(Damaged, match=rf"{files[1].name}.*in a later segment"):
            reopened(folder)

    def test_zeroed_tail_of_an_earlier_segment_is_damage(
        self, folder: Path, files: list[Path]
    ) -> None:
        data = files[1].read_bytes()
        end = len(data.rstrip(b"\0"))
        files[1].write_bytes(data[: end - 5050] + bytes(len(data) - end + 5050))
        with pytest.raises(Damaged):
            reopened(folder)

    def test_foreign_file_is_rejected(self, folder: Path, files: list[Path]) -> None:
        (folder / "notes.txt").write_text("hello")
        with pytest.raises(NotAnArchive, match=r"notes\.txt does not belong"):
            reopened(folder)

    def test_foreign_content_under_a_segment_name_is_rejected(
        self, folder: Path, files: list[Path]
    ) -> None:
        files[-1].write_bytes(b"SQLite format 3\0" + bytes(SEGMENT))
        with pytest.raises(NotAnArchive, match="is not a log segment"):
            reopened(folder)

    def test_segment_of_another_log_is_rejected(self, folder: Path, files: list[Path]) -> None:
        other = RaftLog.create(folder.parent / "other", segment_bytes=SEGMENT)
        fill(other, 60, size=5000)
        other.close()
        shutil.copy(folder.parent / "other" / files[1].name, files[1])
        with pytest.raises(NotAnArchive, match="belongs to another log"):
            reopened(folder)

    def test_renamed_segment_is_rejected(self, folder: Path, files: list[Path]) -> None:
        files[-1].rename(folder / segments.make_segment_name(len(files) + 1))
        shutil.copy(files[-2], files[-1])
        with pytest.raises(NotAnArchive, match="belongs to another log"):
            reopened(folder)

    def test_truncated_segment_file_is_damage(self, folder: Path, files: list[Path]) -> None:
        with files[-1].open("r+b") as file:
            file.truncate(SEGMENT - 1)
        with pytest.raises(Damaged, match=f"the file has {SEGMENT - 1} of {SEGMENT} bytes"):
            reopened(folder)

    def test_empty_segment_file_is_rejected(self, folder: Path, files: list[Path]) -> None:
        files[-1].write_bytes(b"")
        with pytest.raises(ArchiveError, match="is not a log segment"):
            reopened(folder)

    def test_newer_format_is_rejected(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        with monkeypatch.context() as newer:
            newer.setattr(segments, "FORMAT", 2)
            RaftLog.create(folder, segment_bytes=SEGMENT).close()
        with pytest.raises(UnsupportedVersion, match="log format 2, this HeroCtl reads up to 1"):
            reopened(folder)

    def test_unfinished_segment_is_removed(self, folder: Path, files: list[Path]) -> None:
        new = folder / (segments.make_segment_name(len(files) + 1) + ".new")
        new.write_bytes(b"half")
        assert reopened(folder).last_index == 61
        assert not new.exists()

    def test_compacted_segments_that_reappear_are_removed(self, folder: Path) -> None:
        """A power cut may undo any unlink."""
        log = RaftLog.create(folder, segment_bytes=SEGMENT)
        fill(log, 60, size=5000)
        before = content(folder)
        log.compact(DumpRef(60, 1, "0" * 64, "d"), 59)
        log.close()
        reopened(folder)
        left = content(folder)
        assert len(left) < len(before)
        for name in sorted(before)[:-1]:
            (folder / name).write_bytes(before[name])
            assert reopened(folder).entries == log.entries
            assert content(folder) == left


def test_index_gap_with_valid_checksums_is_damage(folder: Path) -> None:
    log = RaftLog.create(folder, segment_bytes=SEGMENT)
    fill(log, 3)
    log.entries.append((b"", 9, 1))  # This simulates a bug that append cannot see.
    log.append(b"", 10, 1)
    log.sync()
    log.close()
    with pytest.raises(Damaged, match="frame 5: entry 10 follows entry 4"):
        reopened(folder)


def test_entry_of_zeros_is_kept_after_a_segment_full_of_data(folder: Path) -> None:
    """Both segments are read into the same buffer, which skips zeros where it can."""
    with closing(RaftLog.create(folder, segment_bytes=4 * SEGMENT)) as log:
        for index, byte in enumerate((b"x", b"\0"), 2):
            log.append(byte * 3 * SEGMENT, index, 1)
            log.sync()
    assert len(log.segment_paths) == 2
    again = reopened(folder)
    assert again.last_index == 3
    assert again.entries == log.entries


@pytest.mark.parametrize("spare_bytes", [0, records.HEAD_BYTES - 1])
def test_segment_without_room_for_another_frame_is_read(folder: Path, spare_bytes: int) -> None:
    empty_frame, _ = records.encode_frame(0, 0, [records.encode_entry_head(2, 1, 0)], 0)
    with closing(RaftLog.create(folder, segment_bytes=SEGMENT)) as log:
        fill(log, 1, size=SEGMENT - frame_ends(folder) - len(empty_frame) - spare_bytes)
    assert frame_ends(folder) == SEGMENT - spare_bytes
    assert reopened(folder).entries == log.entries


def test_segment_that_ends_inside_its_preamble_is_damage(folder: Path) -> None:
    RaftLog.create(folder, segment_bytes=SEGMENT).close()
    os.truncate(last_file(folder), segments.PREAMBLE_BYTES - 1)
    with pytest.raises(Damaged, match="truncated inside its preamble"):
        reopened(folder)


def test_flipped_bit_in_a_log_without_entries_is_damage(folder: Path) -> None:
    """A segment is complete before it gets its name, so its first frame is never a torn write."""
    RaftLog.create(folder, segment_bytes=SEGMENT).close()
    path = last_file(folder)
    whole = path.read_bytes()
    for at in range(len(b"heroctl log\n"), frame_ends(folder), 4):
        flipped = bytearray(whole)
        flipped[at] ^= 0x10
        path.write_bytes(flipped)
        with pytest.raises(Damaged):
            reopened(folder)
