"""A request body streams its part of a file."""

import io
from hashlib import md5
from random import Random

import pytest

from heroctl_core.backup.storage.s3_body import FilePart, ProgressBody, compute_md5
from heroctl_core.errors import FileFault

DATA = Random(1).randbytes(700_000)


@pytest.fixture
def part(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"before" + DATA + b"after")
    with path.open("rb") as file:
        yield FilePart(path, file.fileno(), range(6, 6 + len(DATA)))


def test_each_attempt_reads_small_chunks_and_each_byte_is_reported_once(part):
    reported = []
    body = ProgressBody(part, reported.append)
    assert body.seek(0, io.SEEK_END) == len(DATA)
    for _ in range(2):
        body.start()
        body.mark_signed()
        chunks = list(iter(lambda: body.read(2**20), b""))
        assert b"".join(chunks) == DATA
        assert max(map(len, chunks)) == 128 * 1024
    assert sum(reported) == len(DATA)
    assert compute_md5(part) == md5(DATA, usedforsecurity=False).digest()


def test_truncated_file_is_reported_as_a_local_fault(part):
    body = ProgressBody(part, lambda _: None)
    part.path.write_bytes(b"short")
    with pytest.raises(FileFault, match="became shorter") as raised:
        body.read(100)
    assert body.read_error is raised.value


@pytest.mark.parametrize("size", [None, -1])
def test_read_without_a_size_returns_all_remaining_bytes(part, size):
    assert ProgressBody(part, lambda _: None).read(size) == DATA


def test_neither_signing_nor_a_repeated_attempt_changes_the_progress(part):
    reported = []
    body = ProgressBody(part, reported.append)
    for sent_bytes in (300, 100, 500):
        body.start()
        body.read()
        body.seek(0)
        body.mark_signed()
        body.read(sent_bytes)
    assert reported == [300, 200]
