"""Bytes from outside as text: one rule for documents, configurations, request bodies and secrets.

Pure. Must not know what the text means. Characters that nobody sees, or that a word processor put
there, make a name another one than it seems; the rules of state/ must not ask for them here,
because nodes of other releases apply the same commands."""

from __future__ import annotations

import base64
import codecs
import re
import unicodedata
from typing import Final

_MARKS: Final = (  # the longer one first: that of UTF-32 begins as that of UTF-16 does
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
    (codecs.BOM_UTF8, "utf-8"),
)
# Controls, spaces that look like the plain one, what turns the reading, and what has no width.
_UNSEEN: Final = (
    "\x00-\x1f\x7f-\xa0\xad\u034f\u061c\u115f\u1160\u1680\u17b4\u17b5\u180e\u2000-\u200b\u200e\u200f"
    "\u2028-\u202f\u205f-\u206f\u2800\u3164\ufeff\uffa0\ufff9-\ufffb\ud800-\udfff\U000e0000-\U000e007f"
)
_JOINERS: Final = "\u200c\u200d"  # some languages need them in words
_SPACES: Final = " \u3000"
_TYPOGRAPHIC: Final = (
    "\xab\xbb\u2010-\u2015\u2018-\u201f\u2039\u203a\u2212\u301d-\u301f\uff02\uff07"
)
_STRAY: Final = re.compile(
    f"[{_UNSEEN}{_JOINERS}]|^[{_SPACES}{_TYPOGRAPHIC}]|[{_SPACES}{_TYPOGRAPHIC}]\\Z"
)
_STRAY_UNQUOTED: Final = re.compile(
    f"[{_UNSEEN}]|^[{_JOINERS}{_SPACES}{_TYPOGRAPHIC}]|[{_JOINERS}{_SPACES}]\\Z"
)
_NAME: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?")
NAME_RULE: Final = "1 to 63 letters, digits, '.', '-' and '_', with a letter or digit at both ends"


class Unreadable(ValueError):
    """A text that cannot be read: what is wrong, and where; line and column count from 1."""

    def __init__(self, what: str, line: int = 1, column: int = 1) -> None:
        super().__init__(f"line {line}, column {column}: {what}")
        self.what, self.line, self.column = what, line, column


def decode(data: bytes) -> str:
    """The text in `data`, without a byte order mark: UTF-8, or what Windows calls Unicode.

    Raises Unreadable. No message shows any of the text: it may be a secret.
    """
    mark, encoding = next((pair for pair in _MARKS if data.startswith(pair[0])), (b"", ""))
    data = data[len(mark) :]
    if data and not data.strip(b"\0"):
        raise Unreadable("nothing but zero bytes, as a power cut leaves a file")
    encoding = encoding or _guessed(data)
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        if encoding != "utf-8":
            raise Unreadable(f"is no whole {encoding[:6].upper()}: save it as UTF-8") from error
        before = data[: error.start].decode()
        raise Unreadable("a byte that is no UTF-8: save it as UTF-8", *place(before)) from error


def from_base64(text: str) -> bytes:
    """What `text` says in base64, also in lines, as `base64 FILE` writes it. ValueError for
    anything else, without any of it."""
    return base64.b64decode("".join(text.split()), validate=True)


def place(before: str) -> tuple[int, int]:
    """Line and column, both from 1, of what comes behind this text."""
    return before.count("\n") + 1, len(before) - before.rfind("\n")


def _guessed(data: bytes) -> str:
    """The encoding of a text without a mark, whose first character is one of ASCII."""
    if data[:1] and data[1:2] == b"\0" and data[:1] != b"\0":
        return "utf-16-le"
    if data[:1] == b"\0" and data[1:2] not in (b"", b"\0"):
        return "utf-16-be"
    return "utf-8"


def check_name(name: str) -> str:
    """`name`, when a cluster or node may be called so; ValueError otherwise."""
    if not _NAME.fullmatch(name):
        raise ValueError(f"{name!r} is no name; allowed: {NAME_RULE}")
    return name


def stray_unquoted(text: str) -> str | None:
    """The first character that nobody means in a value that stands in a document without quotes: an
    invisible one, a space at an edge, a typographic quote or dash at the begin."""
    found = _STRAY_UNQUOTED.search(text)
    return None if found is None else found[0]


def called(character: str) -> str:
    """How people find a character: U+00A0 (no-break space)."""
    name = unicodedata.name(character, "control character").lower()
    return f"U+{ord(character):04X} ({name})"


def typed_fault(text: str) -> str | None:
    """Why a name, label, host or pattern is another one than it seems, or None."""
    if text.isascii() and text.isprintable() and " " not in (text[:1], text[-1:]):
        return None  # nearly every one; each write asks
    stray = _STRAY.search(text)
    if stray is not None:
        return f"has {called(stray[0])} in it: remove that"
    usual = unicodedata.normalize("NFC", text)
    if usual != text:
        other = next(new for old, new in zip(text, usual, strict=False) if old != new)
        return f"has a character in parts, as macOS writes file names: write {called(other)}"
    return None
