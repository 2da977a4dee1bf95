"""Bytes become text by one rule, whatever system wrote them."""

from __future__ import annotations

import pytest

from heroctl_core.base.text import TextParseError, decode

WORDS = "name: Jörg 日本\n"


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
)
def test_a_text_is_read_as_editors_and_shells_save_it(encoding: str) -> None:
    """PowerShell's `>` writes UTF-16, and Windows editors put a mark before UTF-8."""
    assert decode(WORDS.encode(encoding)) == WORDS
    assert decode("".encode(encoding)) == ""


@pytest.mark.parametrize(
    ("data", "place", "said"),
    [
        (b"a: 1\nb: J\xf6rg", (2, 5), "contains a byte that is not valid UTF-8: save it as UTF-8"),
        ("ä: ".encode() + b"\xff", (1, 4), "not valid UTF-8"),
        (bytes(4096), (1, 1), "which a power failure can cause"),
        ("name".encode("utf-16")[:-1], (1, 1), "is not valid UTF-16"),
    ],
)
def test_what_is_no_text_is_told_with_its_place(
    data: bytes, place: tuple[int, int], said: str
) -> None:
    """Without any of the text: it may be a secret."""
    with pytest.raises(TextParseError) as caught:
        decode(data)
    assert (caught.value.line, caught.value.column) == place and said in caught.value.problem


@pytest.mark.parametrize("data", [b"\xe4\x00hya", "\xe4 a".encode("utf-16-be")[:-1]])
def test_utf_16_without_a_mark_that_is_cut_off_is_unreadable(data: bytes) -> None:
    """It was a defect of the server, and a traceback of the command line."""
    with pytest.raises(TextParseError, match="not valid UTF-16"):
        decode(data)
