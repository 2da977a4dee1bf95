"""Large objects stay off the heap, whatever size was expected."""

import mmap
from random import Random

import pytest

from heroctl_core.base.mapped_buffer import MappedBuffer, read_off_heap

DATA = Random(1).randbytes(700_000)


@pytest.mark.parametrize("expected_bytes", [0, 200_000, len(DATA), 2 * len(DATA)])
def test_buffer_holds_exactly_what_was_written(expected_bytes):
    buffer = MappedBuffer(expected_bytes)
    for start in range(0, len(DATA), 65_536):
        buffer.write(DATA[start : start + 65_536])
    assert buffer.get_view() == DATA
    assert isinstance(buffer.get_view().obj, mmap.mmap)


@pytest.mark.parametrize("size_bytes", [0, 10, len(DATA)])
def test_copy_of_a_file_survives_its_truncation(tmp_path, size_bytes):
    path = tmp_path / "file"
    path.write_bytes(DATA[:size_bytes])
    copy = read_off_heap(path)
    path.write_bytes(b"")
    assert copy == DATA[:size_bytes]


def test_lack_of_memory_is_not_a_file_error():
    with pytest.raises(MemoryError):
        MappedBuffer(2**60)
