"""Frame encryption authenticates content, order and direction."""

from __future__ import annotations

import pytest

from heroctl_core.crypto.stream import FrameCipher

KEY = b"k" * 32


def make_cipher_pair(other_key: bytes = KEY) -> tuple[FrameCipher, FrameCipher]:
    return FrameCipher(KEY, dialed=True), FrameCipher(other_key, dialed=False)


def test_frames_round_trip_in_both_directions_with_unique_ciphertexts() -> None:
    one, two = make_cipher_pair()
    sealed = [one.seal(b"body", b"head") for _ in range(3)] + [two.seal(b"body", b"head")]
    assert len(set(sealed)) == 4
    assert [two.open(item, b"head") for item in sealed[:3]] == [b"body"] * 3
    assert one.open(sealed[3], b"head") == b"body"


@pytest.mark.parametrize("what", ["left out", "sent back", "other head", "other key", "flipped"])
def test_skipped_reflected_or_modified_frame_is_rejected(what: str) -> None:
    one, two = make_cipher_pair(b"o" * 32 if what == "other key" else KEY)
    first = one.seal(b"body", b"head")
    second = one.seal(b"body", b"head")
    with pytest.raises(ValueError, match="failed authentication"):
        if what == "left out":
            two.open(second, b"head")
        elif what == "sent back":
            one.open(first, b"head")
        else:
            data = bytes([first[0] ^ 1]) + first[1:] if what == "flipped" else first
            two.open(data, b"other" if what == "other head" else b"head")
