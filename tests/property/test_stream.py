"""Chunked encryption: sealed data opens again, and no other arrangement of chunks does."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.crypto.stream import (
    CHUNK_BYTES,
    TAG_BYTES,
    ChunkSealer,
    build_chunk_nonce,
    count_chunks,
)
from heroctl_core.crypto.stream import decrypt_chunks as open_stream
from heroctl_core.errors import Damaged
from tests.harness.example_counts import scale_examples

KEY = bytes(range(32))
BINDING = bytes(32)
SEALED_CHUNK = CHUNK_BYTES + TAG_BYTES
EDGES = sorted({max(0, full * CHUNK_BYTES + near) for full in (0, 1, 2) for near in (-1, 0, 1)})


def seal(plain: bytes, cuts: list[int] | None = None, *, section: int = 1) -> bytes:
    """Seal `plain`, feeding it in parts that end at `cuts`."""
    sealer = ChunkSealer(KEY, section, BINDING)
    ends = [*sorted(cuts or []), len(plain)]
    out = b"".join(
        sealer.feed(plain[start:end]) for start, end in zip([0, *ends], ends, strict=False)
    )
    return out + sealer.finish()


def open_sealed(
    sealed: bytes, *, section: int = 1, key: bytes = KEY, binding: bytes = BINDING
) -> bytes:

    def read(offset: int, length: int) -> bytes:
        return sealed[offset : offset + length]

    return b"".join(open_stream(key, section, binding, read, len(sealed), "here"))


def make_plaintext(size: int) -> bytes:
    """Return bytes that differ at every position."""
    return (b"%07d," * (size // 8 + 1) % tuple(range(size // 8 + 1)))[:size]


@settings(max_examples=scale_examples(30), deadline=None)
@given(
    size=st.sampled_from(EDGES) | st.integers(0, 3 * CHUNK_BYTES),
    parts=st.lists(st.floats(0, 1), max_size=5),
)
def test_sealed_stream_opens_regardless_of_split(size: int, parts: list[float]) -> None:
    plain = make_plaintext(size)
    sealed = seal(plain, [int(size * part) for part in parts])
    assert sealed == seal(plain)
    assert open_sealed(sealed) == plain


@pytest.mark.parametrize("size", EDGES)
def test_chunk_count_matches_size(size: int) -> None:
    sealed = seal(bytes(size))
    chunks = max(1, -(-size // CHUNK_BYTES))
    assert len(sealed) == size + chunks * TAG_BYTES
    assert count_chunks(len(sealed)) == chunks


@pytest.mark.parametrize("size", [0, 1, 15, SEALED_CHUNK + 1, SEALED_CHUNK + 15, SEALED_CHUNK + 16])
def test_impossible_stream_sizes_are_refused(size: int) -> None:
    with pytest.raises(ValueError, match="not a whole number of chunks"):
        count_chunks(size)
    with pytest.raises(Damaged, match="here"):
        open_sealed(bytes(size))


def test_empty_chunk_after_full_one_is_refused() -> None:
    """It is refused even with a valid tag, because each stream has only one encoding."""
    full = seal(bytes(CHUNK_BYTES + 1))[:SEALED_CHUNK]
    empty = AESGCM(KEY).encrypt(build_chunk_nonce(1, 1, last=True), b"", BINDING)
    with pytest.raises(Damaged):
        open_sealed(full + empty)


SEALED = seal(make_plaintext(2 * CHUNK_BYTES + 100))
CHUNKS = [
    SEALED[:SEALED_CHUNK],
    SEALED[SEALED_CHUNK : 2 * SEALED_CHUNK],
    SEALED[2 * SEALED_CHUNK :],
]


@pytest.mark.parametrize(
    ("order", "chunk"),
    [([0, 1], 2), ([1, 2], 1), ([0], 1), ([1, 0, 2], 1), ([0, 0, 2], 2), ([0, 1, 1], 3)],
)
def test_chunks_cannot_be_omitted_repeated_or_reordered(order: list[int], chunk: int) -> None:
    sealed = b"".join(CHUNKS[i] for i in order)
    given_out = []

    def read(offset: int, length: int) -> bytes:
        return sealed[offset : offset + length]

    with pytest.raises(Damaged, match=rf"here: chunk {chunk} of {len(order)}: tag mismatch"):
        given_out += open_stream(KEY, 1, BINDING, read, len(sealed), "here")
    assert open_sealed(SEALED).startswith(b"".join(given_out))


@pytest.mark.parametrize("cut", [1, 99, 100, 115])
def test_truncated_last_chunk_is_damage(cut: int) -> None:
    with pytest.raises(Damaged):
        open_sealed(SEALED[:-cut])


@pytest.mark.parametrize(
    "other", [{"section": 2}, {"key": bytes(32)}, {"binding": b"\1" + bytes(31)}]
)
def test_chunks_are_bound_to_key_section_and_manifest(other: dict[str, object]) -> None:
    with pytest.raises(Damaged, match="chunk 1 of 3"):
        open_sealed(SEALED, **other)  # type: ignore[arg-type]


@settings(max_examples=scale_examples(100), deadline=None)
@given(at=st.integers(0, len(SEALED) - 1), bit=st.integers(0, 7))
def test_flipped_bit_error_names_its_chunk(at: int, bit: int) -> None:
    changed = bytearray(SEALED)
    changed[at] ^= 1 << bit
    with pytest.raises(Damaged, match=rf"chunk {at // SEALED_CHUNK + 1} of 3"):
        open_sealed(bytes(changed))


def test_nonce_matches_format_and_refuses_overflow() -> None:
    assert build_chunk_nonce(2, 3, last=True).hex() == "00000002" + "000000" + "00000003" + "01"
    assert (
        build_chunk_nonce(2**32 - 1, 2**32 - 1, last=False).hex()
        == "ffffffff" + "000000" + "ffffffff" + "00"
    )
    with pytest.raises(OverflowError, match="section 1"):
        build_chunk_nonce(1, 2**32, last=False)
