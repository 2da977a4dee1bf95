"""The archive's gzip and tar layers agree with the standard library."""

from __future__ import annotations

import gzip
import io
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from tempfile import TemporaryFile

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.errors import ArchiveError, Damaged
from heroctl_core.snapshot.container import (
    BLOCK_BYTES,
    ContainerWriter,
    GzipReader,
    GzipWriter,
    build_tar_header,
    read_members,
)
from tests.harness.example_counts import scale_examples

SIZES = [1, 2, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES, 20 * BLOCK_BYTES + 7]


@contextmanager
def open_reader(data: bytes) -> Iterator[GzipReader]:
    """Yield a verified gzip reader for a file with these bytes."""
    with TemporaryFile(buffering=0) as file:
        file.write(data)
        reader = GzipReader(file.fileno(), "here")
        observed = bytearray()
        summary = reader.verify(lambda raw, _: observed.extend(raw))
        assert summary == (sha256(data).hexdigest(), len(data))
        assert observed == data
        yield reader


def pack_gzip(content: bytes, cuts: list[int] | None = None) -> bytes:
    """Return `content` as gzip, written in parts that end at `cuts`."""
    out: list[bytes] = []
    writer = GzipWriter(out.append)
    ends = [*sorted(cuts or []), len(content)]
    for start, end in zip([0, *ends], ends, strict=False):
        writer.feed(content[start:end])
    writer.finish()
    return b"".join(out)


def make_content(size: int) -> bytes:
    """Return bytes that differ at every position."""
    return (b"%07d," * (size // 8 + 1) % tuple(range(size // 8 + 1)))[:size]


@settings(max_examples=scale_examples(60), deadline=None)
@given(
    size=st.sampled_from(SIZES) | st.integers(1, 3 * BLOCK_BYTES),
    parts=st.lists(st.floats(0, 1), max_size=4),
    start=st.floats(0, 1),
    end=st.floats(0, 1),
)
def test_gzip_round_trips_for_any_size_split_and_range(
    size: int, parts: list[float], start: float, end: float
) -> None:
    content = make_content(size)
    data = pack_gzip(content, [int(size * part) for part in parts])
    assert data == pack_gzip(content)
    assert gzip.decompress(data) == content
    first, last = sorted((int(size * start), int(size * end)))
    with open_reader(data) as file:
        assert (file.size, file.file_size) == (size, len(data))
        assert file.read(0, size) == content
        assert file.read(first, last - first) == content[first:last]
        with pytest.raises(Damaged, match="content ends"):
            file.read(first, size - first + 1)


@settings(max_examples=scale_examples(60), deadline=None)
@given(st.binary(max_size=4096))
def test_invalid_gzip_raises_archive_error(data: bytes) -> None:
    for junk in (data, pack_gzip(b"x")[:10] + data, pack_gzip(make_content(5000))[:-8] + data):
        with pytest.raises(ArchiveError), open_reader(junk):
            pytest.fail("was taken")


NAMES = ["manifest.json", "keys.json", "sections/01-keyring", "sections/09-ext-a", "SHA256SUMS"]


@settings(max_examples=scale_examples(60), deadline=None)
@given(
    contents=st.lists(st.binary(max_size=1100), min_size=1, max_size=len(NAMES)),
    time_s=st.integers(0, 8**11 - 1),
)
def test_tar_members_round_trip_and_match_tarfile(contents: list[bytes], time_s: int) -> None:
    out: list[bytes] = []
    writer = ContainerWriter(out.append, time_s)
    for name, content in zip(NAMES, contents, strict=False):
        writer.write_member(name, len(content), [content[:100], content[100:]])
    writer.finish()
    data = b"".join(out)
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as tar:
        items = [(item, tar.extractfile(item)) for item in tar]
        assert [(item.name, file and file.read()) for item, file in items] == list(
            zip(NAMES, contents, strict=False)
        )
        assert all(item.isreg() and item.mode == 0o600 and item.uid == 0 for item, _ in items)
        assert {item.mtime for item, _ in items} == {time_s}
    with open_reader(data) as file:
        members = list(read_members(file, "here"))
        assert [file.read(member.offset, member.size) for member in members] == contents
        assert [member.sha256 for member in members] == [sha256(c).digest() for c in contents]


@pytest.mark.parametrize(("size", "time_s"), [(8**11, 0), (-1, 0), (0, 8**11), (0, -1)])
def test_values_beyond_ustar_limits_are_refused(size: int, time_s: int) -> None:
    with pytest.raises(ValueError, match="does not fit into ustar"):
        build_tar_header("SEAL", size, time_s)


def test_member_size_mismatch_is_refused() -> None:
    with pytest.raises(ValueError, match="wrote 2 bytes, expected 3"):
        ContainerWriter(lambda _: None, 0).write_member("SEAL", 3, [b"ab"])
