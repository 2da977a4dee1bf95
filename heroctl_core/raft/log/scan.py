"""Read a log directory without changing it, and distinguish torn writes from damage."""

from __future__ import annotations

import errno
import mmap
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final, cast

from ...base.deferred import dataclass
from ...base.files.os_errors import advise_access
from ...errors import LogFault, NotAnArchive
from . import records, segments
from .entries import REGULAR, get_kind
from .records import LogCheckpoint, LogFrame
from .replay import LogReplay
from .segments import Segment
from .unloading import MIN_UNLOADED_BYTES, make_reference

_ZEROS: Final = bytes(64 * 1024)
_NAME: Final = re.compile(r"([0-9]{16})\.segment(\.new)?")


@dataclass(slots=True)
class LogScan:
    """The result of reading a log directory."""

    replay: LogReplay
    log_id: bytes
    segments: list[Segment]
    leftovers: list[Path]  # Unused files left by interrupted operations.
    frame_number: int  # Number of the last complete frame.
    frame_crc: int
    end: int  # Offset of the next frame in the last segment.
    torn_bytes: int  # Length of an interrupted write that starts at `end`.


def scan_log(directory: Path) -> LogScan:
    """Read and verify every segment of the log in `directory`.

    Large entries with commands are returned as references to the disk, which `load_entries`
    resolves. Otherwise a start would need memory for the whole log, which a running node does not.

    Raises:
        Damaged: The log is corrupt.
        UnsupportedVersion: A newer release wrote the log.
        NotAnArchive: The directory contains an unrelated file.
    """
    try:
        names = sorted(path.name for path in directory.iterdir())
        run, leftovers = _find_latest_contiguous_segments(directory, names)
        reader = _SegmentScanner()
        for segment in run:
            reader.read_segment(segment, is_last=segment is run[-1])
    except OSError as error:
        text = (error.strerror or str(error)).lower()
        is_denied = error.errno == errno.EACCES
        hint = advise_access(error.filename or directory) if is_denied else segments.CORRUPTION_HINT
        raise LogFault(f"cannot read the log in {directory}: {text}", hint=hint) from error
    return reader.build_result(directory, leftovers)


def _find_latest_contiguous_segments(
    directory: Path, names: list[str]
) -> tuple[list[Segment], list[Path]]:
    """Return the newest consecutively numbered segments, and all other log files.

    Segments are deleted oldest first, but a power failure may undo any of those deletions.
    """
    run: list[Segment] = []
    leftovers: list[Path] = []
    for name in reversed(names):
        match = _NAME.fullmatch(name)
        if match is None:
            raise NotAnArchive(
                f"{directory / name} does not belong in a log directory",
                hint="move the file out of the log directory; the log itself was not changed",
            )
        digits, new_suffix = match.groups()
        number = int(digits)
        is_before_gap = bool(run) and run[0].number != number + 1
        if new_suffix or is_before_gap:
            leftovers.append(directory / name)
        else:
            run.insert(0, Segment(number, directory / name))
    if not run:
        raise segments.make_damaged_error(directory, 0, "there is no segment file")
    return run, leftovers


class _SegmentBuffer:
    """Holds the content of one segment file at a time.

    A segment is preallocated, so it is often mostly zeros, and blocks of zeros occupy no memory in
    the buffer. It is an anonymous mapping, because malloc keeps a freed block of this size for the
    life of the process. It is reused, because touching new pages takes longer than reading the
    file. The file itself is not mapped, because a read error would then kill the process.
    """

    def __init__(self) -> None:
        self._mapping: mmap.mmap | None = None
        self._used_bytes = 0  # The mapping has only zeros after this offset.

    def read_file(self, path: Path) -> tuple[bytes, int]:
        """Return a file's content, valid until the next call, and its length without end zeros."""
        with path.open("rb") as file:
            size_bytes = os.fstat(file.fileno()).st_size
            if not size_bytes:
                return b"", 0
            if self._mapping is None or len(self._mapping) != size_bytes:
                self._mapping = mmap.mmap(-1, size_bytes, access=mmap.ACCESS_COPY)
                self._used_bytes = 0
            last_start = 0
            last_block = b""
            for start in range(0, size_bytes, len(_ZEROS)):
                block_bytes = min(len(_ZEROS), size_bytes - start)
                block = file.read(block_bytes).ljust(block_bytes, b"\0")  # The file may shrink.
                has_data = not _ZEROS.startswith(block)
                if has_data or start < self._used_bytes:
                    self._mapping[start : start + block_bytes] = block
                if has_data:
                    last_start = start
                    last_block = block
        self._used_bytes = last_start + len(last_block.rstrip(b"\0"))
        data = cast("bytes", self._mapping)  # The scanner only slices and unpacks it.
        return data, self._used_bytes


class _SegmentScanner:
    """Reads segments in order and verifies the chain of frame CRCs across them."""

    def __init__(self) -> None:
        # The first segment's checkpoint replaces this.
        self._replay = LogReplay(LogCheckpoint(0, 0, 0, 0, 0, None, 0, None))
        self._buffer = _SegmentBuffer()
        self._log_id = b""
        self._salt = 0
        self._number = 0
        self._crc = 0
        self._end = 0
        self._torn_bytes = 0
        self._segments: list[Segment] = []

    def read_segment(self, segment: Segment, *, is_last: bool) -> None:
        data, written_bytes = self._buffer.read_file(segment.path)
        log_id, number = segments.decode_preamble(segment.path, data)
        if number != segment.number or (self._segments and log_id != self._log_id):
            raise NotAnArchive(
                f"{segment.path} belongs to another log", hint=segments.CORRUPTION_HINT
            )
        self._log_id = log_id
        self._salt = segments.derive_crc_salt(log_id)
        self._end = segments.PREAMBLE_BYTES
        if not self._read_frame(segment, data, self._read_checkpoint):
            raise segments.make_damaged_error(
                segment.path, self._end, "the segment's first frame is invalid"
            )
        self._segments.append(segment)
        while self._read_frame(segment, data, self._replay_frame_records):
            pass
        self._torn_bytes = self._measure_torn_tail(segment, data, written_bytes, is_last=is_last)

    def _read_frame(
        self, segment: Segment, data: bytes, read: Callable[[bytes, LogFrame], None]
    ) -> bool:
        """Read the next frame, or return False if there is no complete one."""
        frame = records.read_frame(data, self._end, self._salt)
        if frame is None:
            return False
        expected = (self._number + 1, self._crc)
        if self._segments and (frame.number, frame.previous) != expected:
            problem = f"frame {frame.number} is not the successor of frame {self._number}"
            raise segments.make_damaged_error(segment.path, self._end, problem)
        try:
            read(data, frame)
        except (ValueError, TypeError) as error:
            problem = f"frame {frame.number}: {error}"
            raise segments.make_damaged_error(segment.path, self._end, problem) from error
        segment.last_index = self._replay.last[0]
        self._number = frame.number
        self._crc = frame.crc
        self._end = frame.end
        return True

    def _read_checkpoint(self, data: bytes, frame: LogFrame) -> None:
        (kind, start, stop), *more = records.iter_records(data, frame.start, frame.stop)
        if kind != records.CHECKPOINT or more:
            raise ValueError("the first frame must contain only the checkpoint record")
        base = records.decode_checkpoint(data[start:stop])
        if not self._segments:
            self._replay = LogReplay(base)
        elif base != self._replay.build_checkpoint():
            raise ValueError("the checkpoint record does not match the previous segments")

    def _replay_frame_records(self, data: bytes, frame: LogFrame) -> None:
        for kind, start, stop in records.iter_records(data, frame.start, frame.stop):
            if kind == records.ENTRY:
                self._replay_entry(data, start, stop)
                continue
            self._replay.apply_record(kind, data[start:stop])
            if kind in (records.TRUNCATE, records.INSTALL):
                bound = self._replay.last[0] if kind == records.TRUNCATE else 0
                for segment in self._segments:
                    segment.last_index = min(segment.last_index, bound)

    def _replay_entry(self, data: bytes, start: int, stop: int) -> None:
        content, index, term = records.decode_entry(data, start, stop)
        if len(content) >= MIN_UNLOADED_BYTES and get_kind(content) == REGULAR:
            content = make_reference(content, self._segments[-1].number, stop - len(content))
        self._replay.append_entry(content, index, term)

    def _measure_torn_tail(
        self, segment: Segment, data: bytes, written_bytes: int, *, is_last: bool
    ) -> int:
        """Return the length of a torn write at the end of a segment.

        A frame is written only after the previous one is synced. Any sign of a later frame
        therefore means that the invalid frame was once durable, and Damaged is raised.
        """
        torn_bytes = written_bytes - self._end
        if torn_bytes <= 0:  # The last frame may itself end in zeros.
            return 0
        # Search a copy: before Python 3.11.5, mmap.find can read past the end of the mapping and
        # crash the process. The copy includes the zeros in which a frame's header may end.
        tail = data[self._end : written_bytes + records.HEAD_BYTES]
        later = records.find_later_frame(tail, self._number + 1, self._salt)
        if not is_last or later is not None:
            where = "in a later segment" if later is None else f"at byte {self._end + later}"
            problem = f"frame {self._number + 1} is invalid, but a later frame follows {where}"
            raise segments.make_damaged_error(segment.path, self._end, problem)
        return torn_bytes

    def build_result(self, directory: Path, leftovers: list[Path]) -> LogScan:
        missing = self._replay.find_missing_index()
        if missing is not None:
            before = segments.make_segment_name(self._segments[0].number - 1)
            problem = (
                f"segment {before} is missing; entry {missing} was in it or in an earlier segment"
            )
            raise segments.make_damaged_error(directory, 0, problem)
        return LogScan(
            self._replay,
            self._log_id,
            self._segments,
            leftovers,
            self._number,
            self._crc,
            self._end,
            self._torn_bytes,
        )
