r"""The format and creation of the log's segment files.

    segment  = preamble | frame | frame | ... | zeros
    preamble = b"heroctl log\n" 12 | format u32 | log id 16 | segment number u64 | size u64
               | CRC u32

The first frame holds a single checkpoint record, which allows older segments to be deleted. A
segment is created as NAME.new, zero-filled, synced and then renamed, so a file with its final name
is always complete. Only the last frame of the last segment can be torn, and startup syncs that
segment.
"""

from __future__ import annotations

import errno
import struct
from pathlib import Path
from typing import Final

from ...base import codec
from ...base.deferred import dataclass
from ...errors import Damaged, FileLost, NotAnArchive, UnsupportedVersion
from . import records
from .disk import Disk
from .records import LogCheckpoint

FORMAT: Final = 1
_MAGIC: Final = b"heroctl log\n"
_PREAMBLE: Final = struct.Struct(">12sI16sQQ")
_CRC: Final = struct.Struct(">I")
PREAMBLE_BYTES: Final = _PREAMBLE.size + _CRC.size
# An upper bound for the preamble plus the checkpoint frame.
CHECKPOINT_BYTES_MAX: Final = 4096

CORRUPTION_HINT: Final = (
    "let this node rejoin as a new member (move its data directory aside and start "
    "it with an empty one), or restore a snapshot: heroctl snapshot restore FILE"
)


@dataclass(slots=True)
class Segment:
    """A file of the Raft log. It holds no valid entry with an index above `last_index`."""

    number: int
    path: Path
    last_index: int = 0


def describe_lost_file(path: Path) -> FileLost:
    """Return the error for a needed file that is no longer at `path`."""
    return FileLost(f"{path} was deleted, moved or replaced while the node was running")


def make_segment_name(number: int) -> str:
    return f"{number:016d}.segment"


def derive_crc_salt(log_id: bytes) -> int:
    return codec.crc32(log_id)


def encode_preamble(log_id: bytes, number: int, size_bytes: int) -> bytes:
    head = _PREAMBLE.pack(_MAGIC, FORMAT, log_id, number, size_bytes)
    return head + _CRC.pack(codec.crc32(head))


def decode_preamble(path: Path, data: bytes) -> tuple[bytes, int]:
    """Validate a segment's preamble and return (log id, segment number)."""
    if data[: len(_MAGIC)] != _MAGIC:
        raise NotAnArchive(f"{path} is not a log segment", hint=CORRUPTION_HINT)
    if len(data) < PREAMBLE_BYTES:
        raise make_damaged_error(path, len(data), "the file is truncated inside its preamble")
    if codec.crc32(data[: _PREAMBLE.size]) != _CRC.unpack_from(data, _PREAMBLE.size)[0]:
        raise make_damaged_error(path, 0, "the preamble's checksum does not match")
    _, version, log_id, number, size_bytes = _PREAMBLE.unpack_from(data)
    if version > FORMAT:
        raise UnsupportedVersion(
            f"{path} has log format {version}, this HeroCtl reads up to {FORMAT}",
            hint="start this node with the newer HeroCtl that wrote it",
        )
    if len(data) != size_bytes:
        raise make_damaged_error(path, len(data), f"the file has {len(data)} of {size_bytes} bytes")
    return log_id, number


def make_damaged_error(path: Path, offset: int, problem: str) -> Damaged:
    """Return the error for a corrupt log, with the file, offset and recovery options."""
    return Damaged(f"{path} at byte {offset}: {problem}", hint=CORRUPTION_HINT)


def create_segment(
    disk: Disk,
    directory: Path,
    log_id: bytes,
    number: int,
    size_bytes: int,
    frame: tuple[int, int],
    base: LogCheckpoint,
    content: list[bytes] | None = None,
) -> tuple[Path, int, int]:
    """Durably create a segment. Return (path, next frame's offset, last frame's CRC).

    `frame` is (number of the first frame, CRC of the previous frame). The records in `content`
    become a second frame. If an OSError reports a full disk, no segment was created.
    """
    path = directory / make_segment_name(number)
    new = directory / (path.name + ".new")
    salt = derive_crc_salt(log_id)
    frame_number, previous_crc = frame
    checkpoint = records.encode_checkpoint(base)
    first, crc = records.encode_frame(frame_number, previous_crc, [checkpoint], salt)
    data = encode_preamble(log_id, number, size_bytes) + first
    if content is not None:
        second, crc = records.encode_frame(frame_number + 1, crc, content, salt)
        data += second
    try:
        fd = disk.create(new, size_bytes)
        try:
            disk.write(fd, data, 0)
            disk.sync(fd)
        finally:
            disk.close(fd)
        disk.rename(new, path)
    except OSError:
        try:
            disk.unlink(new)
        except OSError:
            pass  # `RaftLog.open` deletes it later; the first error is the one to report.
        raise
    try:
        disk.sync_directory(directory)
    except OSError as error:
        # Never report a full disk here: the segment exists, so the call did have an effect.
        raise OSError(errno.EIO, f"sync of {directory} failed: {error.strerror}") from error
    return path, len(data), crc
