"""The tar of an archive: plain ustar (POSIX.1-1988) in one single form, written and read.

Every header is what `tar_header` makes of name, size and time; a reader makes it again and
compares all 512 bytes. So links, long names, PAX, sparse files, other modes or owners cannot
exist, and no rule about them has to be kept.

Around it is one gzip member (RFC 1952) of stored blocks (RFC 1951, 3.2.4). Every block but the last
holds exactly 65 535 bytes, so the place of each byte is known and the layer can be read at any
offset; nothing is ever inflated, so there is nothing to blow up. Our own few lines instead of zlib:
its block sizes differ between releases.
"""

from __future__ import annotations

import hashlib
import os
import re
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from ..errors import Damaged, NotAnArchive, Truncated

BLOCK: Final = 512
PIECE_BYTES: Final = 1024 * 1024
SUMS: Final = "SHA256SUMS"
SIZE_MAX: Final = 8**11 - 1  # 11 octal digits, also for the time
_END: Final = bytes(2 * BLOCK)
_MAGIC: Final = b"ustar\x0000"
_MEMBERS_MAX: Final = 99 + 4  # sections of two digits; manifest, keys, sums, seal
_NAME: Final = re.compile(
    r"manifest\.json|keys\.json|SHA256SUMS|SEAL|sections/\d\d-[a-z0-9-]{1,67}"
)
HEADER: Final = bytes((0x1F, 0x8B, 8, 0, 0, 0, 0, 0, 0, 255))  # deflate, no options, no time
BLOCK_BYTES: Final = 65_535
_GZIP: Final = HEADER[:2]
_BLOCK_HEAD: Final = struct.Struct("<BHH")
_TRAILER: Final = struct.Struct("<II")
_USTAR: Final = (257, b"ustar")  # where a tar says that it is one
_STEP: Final = BLOCK_BYTES + _BLOCK_HEAD.size
_BLOCKS_AT_ONCE: Final = 16
_PEEK_BYTES: Final = 8192  # enough for a typical manifest


@dataclass(frozen=True, slots=True)
class Member:
    """One file in the tar: where its content is, and its sha256 (32 bytes).

    `pieces` has the sha256 of each MiB, so that a part can be trusted when it is read again.
    """

    name: str
    offset: int
    size: int
    time_s: int
    sha256: bytes
    pieces: tuple[bytes, ...]

    @property
    def end(self) -> int:
        """Where the next header begins."""
        return self.offset + self.size + -self.size % BLOCK


def tar_header(name: str, size: int, time_s: int) -> bytes:
    """512 bytes: a regular file of mode 0600 and owner 0; ValueError beyond 8 GiB or year 2242."""
    if not (0 <= size <= SIZE_MAX and 0 <= time_s <= SIZE_MAX):
        raise ValueError(f"{name}: size {size} or time {time_s} does not fit into ustar")
    head = name.encode("ascii").ljust(100, b"\0") + b"0000600\0" + 2 * b"0000000\0"
    head += b"%011o\0%011o\0" % (size, time_s)
    tail = (b"0" + bytes(100) + _MAGIC).ljust(BLOCK - 156, b"\0")
    return head + b"%06o\0 " % (sum(head) + sum(tail) + 8 * ord(" ")) + tail


class ContainerWriter:
    """Writes members in the given order, then SHA256SUMS of all of them."""

    def __init__(self, write: Callable[[bytes], object], time_s: int) -> None:
        self._gzip = GzipWriter(write)
        self._time_s = time_s
        self._sums: list[tuple[str, bytes]] = []

    def member(self, name: str, size: int, pieces: Iterable[bytes]) -> None:
        """One member of exactly `size` bytes."""
        self._gzip.feed(tar_header(name, size, self._time_s))
        digest = hashlib.sha256()
        written = 0
        for piece in pieces:
            digest.update(piece)
            self._gzip.feed(piece)
            written += len(piece)
        if written != size:
            raise ValueError(f"{name}: {written} bytes, announced were {size}")
        self._gzip.feed(bytes(-size % BLOCK))
        self._sums.append((name, digest.digest()))

    def sums(self) -> bytes:
        """Writes SHA256SUMS and gives back its bytes."""
        text = sums_text(self._sums)
        self.member(SUMS, len(text), [text])
        return text

    def finish(self) -> None:
        """The end of the tar and of the gzip member."""
        self._gzip.feed(_END)
        self._gzip.finish()


def sums_text(sums: Iterable[tuple[str, bytes]]) -> bytes:
    """SHA256SUMS as `sha256sum -c` reads it."""
    return "".join(f"{digest.hex()}  {name}\n" for name, digest in sums).encode()


def read_members(gzip: GzipReader, place: str) -> Iterator[Member]:
    """The members, each hashed; the whole tar is strict to its end.

    The first one comes before the second is looked at: it says what the others may be.
    """
    time_s = None
    offset = count = 0
    while any(header := _header_at(gzip, offset, place)):
        count += 1
        where = f"{place}: member {count}"
        member = _read_member(gzip, offset, header, where, is_first=count == 1)
        if time_s not in (None, member.time_s):
            raise Damaged(f"{where} ({member.name}): not the time of the others")
        if count > _MEMBERS_MAX:
            raise Damaged(f"{where}: too many members")
        time_s = member.time_s
        yield member
        offset = member.end
    if not count:
        raise NotAnArchive(f"{place} is no heroctl snapshot: empty tar")
    if gzip.size - offset != len(_END) or any(gzip.read(offset, len(_END))):
        raise Damaged(f"{place}: tar does not end with two zero blocks")


def peek_first_member(read_start: Callable[[int], bytes], place: str, max_bytes: int) -> bytes:
    """Return the content of the first member from the start of a file, without checking any sum.

    `read_start` returns the given number of leading bytes of the file.
    """
    content = _strip_gzip(read_start(_PEEK_BYTES))
    if len(content) < BLOCK:
        raise Truncated(f"{place}: tar has no end")
    name, size, _ = _parse_header(content[:BLOCK], f"{place}: member 1", is_first=True)
    if size > max_bytes:
        raise Damaged(f"{place}: {name} has more than {max_bytes} bytes")
    end = BLOCK + size
    if len(content) < end:
        content = _strip_gzip(read_start(len(HEADER) + (end // BLOCK_BYTES + 1) * _STEP))
    if len(content) < end:
        raise Truncated(f"{place}: {name} ends too early")
    return content[BLOCK:end]


def _strip_gzip(start: bytes) -> bytes:
    if not start.startswith(HEADER):
        return start
    blocks = range(len(HEADER) + _BLOCK_HEAD.size, len(start), _STEP)
    return b"".join(start[offset : offset + BLOCK_BYTES] for offset in blocks)


def _header_at(gzip: GzipReader, offset: int, place: str) -> bytes:
    if gzip.size - offset < BLOCK:
        raise Truncated(f"{place}: tar has no end")
    return gzip.read(offset, BLOCK)


def _parse_header(header: bytes, where: str, *, is_first: bool) -> tuple[str, int, int]:
    """Name, size and time, from a header that is the only possible one for them."""
    if is_first and header[257:262] != b"ustar":
        raise NotAnArchive(f"{where}: no ustar header")
    try:
        name = header[:100].rstrip(b"\0").decode("ascii")
        size, time = int(header[124:135], 8), int(header[136:147], 8)
        is_exact = header == tar_header(name, size, time)
    except ValueError:
        is_exact = False
    if not is_exact:
        if is_first and _is_foreign(header):
            raise NotAnArchive(f"{where}: not of heroctl")
        raise Damaged(f"{where}: header is not plain ustar as heroctl writes it")
    if is_first and name != "manifest.json":
        raise NotAnArchive(f"{where} is {name!r}, not manifest.json")
    if _NAME.fullmatch(name) is None:
        raise Damaged(f"{where}: unknown name {name!r}")
    return name, size, time


def _is_foreign(header: bytes) -> bool:
    """Whether a first header is whole but of another program: its own checksum is right."""
    blank = header[:148] + b" " * 8 + header[156:]
    return header[148:154] == b"%06o" % sum(blank)


def _read_member(gzip: GzipReader, at: int, header: bytes, where: str, *, is_first: bool) -> Member:
    name, size, time_s = _parse_header(header, where, is_first=is_first)
    offset = at + BLOCK
    padding = -size % BLOCK
    if offset + size + padding > gzip.size:
        raise Truncated(f"{where} ({name}): ends too early")
    digest = hashlib.sha256()
    pieces = []
    for start in range(0, size, PIECE_BYTES):
        piece = gzip.read(offset + start, min(PIECE_BYTES, size - start))
        digest.update(piece)
        pieces.append(hashlib.sha256(piece).digest())
    if any(gzip.read(offset + size, padding)):
        raise Damaged(f"{where} ({name}): padding is not zero")
    return Member(name, offset, size, time_s, digest.digest(), tuple(pieces))


class GzipWriter:
    """Hands the gzip form of what it is fed to `write`."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        self._waiting = bytearray()
        self._crc = 0
        self._size = 0
        write(HEADER)

    def feed(self, data: bytes) -> None:
        """Takes the next bytes."""
        self._crc = zlib.crc32(data, self._crc)
        self._size += len(data)
        self._waiting += data
        start = 0
        # The last block is marked, so a full one waits until more is there.
        while len(self._waiting) - start > BLOCK_BYTES:
            self._block(bytes(self._waiting[start : start + BLOCK_BYTES]), last=False)
            start += BLOCK_BYTES
        del self._waiting[:start]

    def finish(self) -> None:
        """Writes the last block and the trailer."""
        self._block(bytes(self._waiting), last=True)
        self._write(_TRAILER.pack(self._crc, self._size & 0xFFFFFFFF))

    def _block(self, data: bytes, *, last: bool) -> None:
        self._write(_BLOCK_HEAD.pack(last, len(data), len(data) ^ 0xFFFF) + data)


class GzipReader:
    """The content of an open file, after every byte of the layer was checked.

    Browsers and proxies take this layer off on the way. As there is one form of it, such a file is
    read as if it were still there: with the digest and size that it had.

    `size` is that of the content, `sha256` that of the whole file in hex. Reads by offset, from
    one descriptor that it does not close and whose position it does not move.
    """

    def __init__(self, fd: int, place: str) -> None:
        self._fd = fd
        self._place = place
        self.file_size = os.fstat(fd).st_size
        self.size = 0
        self.sha256 = ""
        at, magic = _USTAR
        self._is_bare = os.pread(fd, len(magic), at) == magic
        if self._is_bare:
            self._measure()
        else:
            self._check()

    def read(self, offset: int, length: int) -> bytes:
        """Exactly these bytes of the content; Damaged when the file has become shorter."""
        if offset + length > self.size:
            raise Damaged(f"{self._place}: content ends at {self.size}")
        if self._is_bare:
            return self._pread(offset, length)
        pieces: list[bytes] = []
        while length:
            block, skip = divmod(offset, BLOCK_BYTES)
            count = min(length, BLOCK_BYTES * _BLOCKS_AT_ONCE, self.size - offset)
            spanned = (skip + count - 1) // BLOCK_BYTES
            raw = self._pread(_at(block, skip), count + spanned * _BLOCK_HEAD.size)
            pieces += _without_heads(raw, BLOCK_BYTES - skip)
            offset, length = offset + count, length - count
        return b"".join(pieces)

    def _pread(self, offset: int, length: int) -> bytes:
        data = os.pread(self._fd, length, offset)
        if len(data) != length:
            raise Damaged(f"{self._place}: changed while it was read")
        return data

    def _measure(self) -> None:
        """Finds out what the file was when it still had this layer."""
        digest = hashlib.sha256()
        sizes: list[int] = []

        def take(piece: bytes) -> None:
            digest.update(piece)
            sizes.append(len(piece))

        writer = GzipWriter(take)
        while data := os.pread(self._fd, _BLOCKS_AT_ONCE * BLOCK_BYTES, self.size):
            writer.feed(data)
            self.size += len(data)
        writer.finish()
        self.file_size, self.sha256 = sum(sizes), digest.hexdigest()

    def _check(self) -> None:
        digest = hashlib.sha256()
        crc = 0
        for raw, block in self._blocks():
            digest.update(raw)
            crc = zlib.crc32(block, crc)
            self.size += len(block)
        trailer = os.pread(self._fd, _TRAILER.size + 1, self.file_size - _TRAILER.size)
        digest.update(trailer)
        if trailer != _TRAILER.pack(crc, self.size & 0xFFFFFFFF):
            raise Damaged(f"{self._place}: checksum of gzip mismatch")
        self.sha256 = digest.hexdigest()

    def _blocks(self) -> Iterator[tuple[bytes, memoryview]]:
        """Each stretch of the file up to the trailer, with the content that is in it."""
        head = os.pread(self._fd, len(HEADER), 0)
        if head != HEADER[: len(head)]:
            raise self._foreign()
        if len(head) < len(HEADER):
            raise self._truncated(len(head))
        yield head, memoryview(b"")
        offset = len(HEADER)
        last = False
        while not last:
            raw = os.pread(self._fd, _STEP, offset)
            length, last = self._block_head(raw, offset)
            stretch = raw[: _BLOCK_HEAD.size + length]
            yield stretch, memoryview(stretch)[_BLOCK_HEAD.size :]
            offset += len(stretch)
        if self.file_size - offset < _TRAILER.size:
            raise self._truncated(self.file_size)
        if self.file_size - offset > _TRAILER.size:
            extra = self.file_size - offset - _TRAILER.size
            raise Damaged(f"{self._place}: {extra} bytes behind the end of the archive")

    def _block_head(self, raw: bytes, offset: int) -> tuple[int, bool]:
        """The length of the block that `raw` begins with, and whether it is the last."""
        if len(raw) < _BLOCK_HEAD.size:
            raise self._truncated(self.file_size)
        kind, length, complement = _BLOCK_HEAD.unpack_from(raw)
        is_last = kind == 1
        fits = length == BLOCK_BYTES or (is_last and length)
        if kind > 1 or complement != length ^ 0xFFFF or not fits:
            if offset == len(HEADER) and kind > 1:
                raise self._foreign()
            raise Damaged(f"{self._place}: no stored block of gzip at byte {offset}")
        if len(raw) < _BLOCK_HEAD.size + length:
            raise self._truncated(self.file_size)
        return length, is_last

    def _foreign(self) -> NotAnArchive:
        hint = None
        if os.pread(self._fd, len(_GZIP), 0) == _GZIP:
            hint = "if it was one and was packed anew: gunzip it, and give what comes out"
        return NotAnArchive(f"{self._place} is no heroctl snapshot", hint=hint)

    def _truncated(self, at: int) -> Truncated:
        return Truncated(f"{self._place} ends too early, after {at} bytes")


def _at(block: int, skip: int) -> int:
    return len(HEADER) + block * _STEP + _BLOCK_HEAD.size + skip


def _without_heads(raw: bytes, first: int) -> Iterator[bytes]:
    """The content in a stretch whose first block goes on for `first` bytes."""
    yield raw[:first]
    start = first + _BLOCK_HEAD.size
    while start < len(raw):
        yield raw[start : start + BLOCK_BYTES]
        start += _STEP
