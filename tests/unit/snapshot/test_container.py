"""Tests for damage in the gzip and tar layers, and for reading only the start of an archive."""

from __future__ import annotations

import gzip
import random

import pytest

from heroctl_core.errors import Damaged, NotAnArchive, Truncated
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.container import (
    BLOCK,
    BLOCK_BYTES,
    HEADER,
    ContainerWriter,
    peek_first_member,
)
from tests.harness.backups.archives import Workshop

BLOCK_HEADER_BYTES = 5
BLOCK_STRIDE = BLOCK_HEADER_BYTES + BLOCK_BYTES
LONG_MANIFEST = random.Random(1).randbytes(BLOCK_BYTES + 100)


def pack_members(members: dict[str, bytes]) -> bytes:
    chunks: list[bytes] = []
    writer = ContainerWriter(chunks.append, time_s=0)
    for name, content in members.items():
        writer.write_member(name, len(content), [content])
    writer.finish()
    return b"".join(chunks)


def peek(data: bytes, max_bytes: int = len(LONG_MANIFEST)) -> bytes:
    return peek_first_member(lambda size: data[:size], "here", max_bytes)


@pytest.mark.parametrize("block", [0, 1, 2], ids=["first", "middle", "last"])
def test_every_flipped_bit_of_a_block_header_is_detected(workshop: Workshop, block: int) -> None:
    """No checksum covers these headers, but gzip needs them to read the file."""
    workshop.tables["jobs"].put("noise", random.Random(1).randbytes(2 * BLOCK_BYTES))
    workshop.save()
    intact = workshop.target.read_bytes()
    start = len(HEADER) + block * BLOCK_STRIDE
    for bit in range(8 * BLOCK_HEADER_BYTES):
        damaged = bytearray(intact)
        damaged[start + bit // 8] ^= 1 << bit % 8
        workshop.target.write_bytes(damaged)
        looks_recompressed = damaged[len(HEADER)] > 1
        with pytest.raises(NotAnArchive if looks_recompressed else Damaged):
            outline(workshop.target)


def test_flipped_bit_in_the_first_tar_header_is_damage(workshop: Workshop) -> None:
    """The file must not be mistaken for the work of another program."""
    workshop.save()
    tar = bytearray(gzip.decompress(workshop.target.read_bytes()))
    tar[0] ^= 1
    workshop.target.write_bytes(tar)
    with pytest.raises(Damaged, match="member 1"):
        outline(workshop.target)


@pytest.mark.parametrize("members", [{}, {"keys.json": b"{}"}], ids=["empty", "other member"])
def test_tar_without_a_manifest_is_not_an_archive(
    workshop: Workshop, members: dict[str, bytes]
) -> None:
    workshop.target.write_bytes(pack_members(members))
    with pytest.raises(NotAnArchive):
        outline(workshop.target)


def test_peek_returns_a_long_manifest_with_or_without_the_gzip_layer() -> None:
    data = pack_members({"manifest.json": LONG_MANIFEST})
    assert peek(data) == LONG_MANIFEST
    assert peek(gzip.decompress(data)) == LONG_MANIFEST


@pytest.mark.parametrize("size_bytes", [0, BLOCK, BLOCK_BYTES])
def test_peek_reports_a_truncated_archive(size_bytes: int) -> None:
    data = pack_members({"manifest.json": LONG_MANIFEST})
    with pytest.raises(Truncated):
        peek(data[:size_bytes])


def test_peek_refuses_an_oversized_manifest() -> None:
    data = pack_members({"manifest.json": bytes(101)})
    with pytest.raises(Damaged, match="more than 100 bytes"):
        peek(data, max_bytes=100)
