"""Formatting helpers shared by the messages of the library and the command line."""

from __future__ import annotations

import binascii
import os
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from .hidden_values import get_plain_type

_TYPE_DESCRIPTIONS: Final = {
    dict: "a map",
    list: "a list",
    str: "text",
    int: "a number",
    float: "a number",
    bool: "a boolean",
    type(None): "empty",
}
_DURATION_UNITS: Final = ((86_400, "days"), (3600, "hours"), (60, "minutes"))


def format_count(number: int, singular: str, plural: str | None = None) -> str:
    """Format a count with its noun, such as "1 row" or "2 rows".

    Pass `plural` if it is not formed by adding an s.
    """
    return f"{number} {singular if number == 1 else plural or singular + 's'}"


def format_count_with_names(number: int, names: Sequence[str]) -> str:
    """Format a count followed by the counted names, if any, such as "2 (a, b)"."""
    return f"{number} ({', '.join(names)})" if names else str(number)


def format_row_counts(counts: Mapping[str, int]) -> str:
    """Format the row count of each section, such as "metrics (13 rows)"."""
    return ", ".join(f"{name} ({format_count(counts[name], 'row')})" for name in sorted(counts))


def describe_type(value: object) -> str:
    """Describe the type of a value in JSON or YAML terms, such as "a map" or "text"."""
    kind = get_plain_type(value)
    return _TYPE_DESCRIPTIONS.get(kind) or f"a {kind.__name__}"


def did_you_mean(word: object, known: Iterable[str]) -> str:
    """Return "; did you mean X?" for the known word closest to `word`, or "" if none is close."""
    from difflib import get_close_matches  # This is needed only on error paths.

    matches = get_close_matches(str(word).lower(), list(known), n=1)
    return f"; did you mean {matches[0]}?" if matches else ""


def format_size(count: int) -> str:
    """Format a byte count in decimal units with one decimal place, such as "4.2 MB"."""
    amount = float(count)
    for unit in ("B", "kB", "MB"):
        if amount < 999.95:
            return f"{amount:.1f} {unit}"
        amount /= 1000
    return f"{amount:.1f} GB"


def format_latency(seconds: float | None) -> str:
    """Format a short duration in milliseconds, such as "0.4 ms" or "120 ms", or as "unknown"."""
    if seconds is None:
        return "unknown"
    return f"{seconds * 1000:.1f} ms" if seconds < 0.01 else f"{seconds * 1000:.0f} ms"


def format_age(seconds: int, *, round_up: bool = False) -> str:
    """Format a duration in the largest unit that fits at least twice, such as "3 hours".

    Set `round_up` if the duration is an upper bound.
    """
    for unit_s, name in _DURATION_UNITS:
        if seconds >= 2 * unit_s:
            return f"{(seconds + (unit_s - 1 if round_up else 0)) // unit_s} {name}"
    return format_count(seconds, "second")


def shell_quote(word: str | os.PathLike[str]) -> str:
    """Quote a path or name for a shell command that a message suggests to the user.

    A path that starts with a dash is prefixed with "./", and unprintable bytes are hex-escaped.
    """
    text = os.fspath(word)
    if text.startswith("-") and isinstance(word, os.PathLike):
        text = f"./{text}"
    if text.isprintable():
        quoted = shlex.quote(text)
        # In zsh, =NAME expands to the path of a program.
        return f"'{quoted}'" if quoted.startswith("=") else quoted
    escaped = (chr(byte) if 0x20 <= byte < 0x7F else f"\\x{byte:02x}" for byte in os.fsencode(text))
    return "$'" + "".join("\\" + c if c in "\\'" else c for c in escaped) + "'"


def quote_last_argument(name: str) -> str:
    """Quote `name` as the last argument of a heroctl command, after -- if it begins with a dash."""
    return ("-- " if name.startswith("-") else "") + shell_quote(name)


def describe_error(error: BaseException) -> str:
    """Return a short, lower-case description of a connection error."""
    bare = "timed out" if isinstance(error, TimeoutError) else type(error).__name__
    text = getattr(error, "strerror", None) or str(error) or bare
    text = re.sub(r"^_ssl\.c:\d+: ", "", text)  # Drop the source location of a handshake timeout.
    return text if text[:2].isupper() else text[:1].lower() + text[1:]  # Keep acronyms such as EOF.


def format_repr_digest(sha256: bytes) -> str:
    """Format a SHA-256 digest as the value of a Repr-Digest header (RFC 9530)."""
    return f"sha-256=:{binascii.b2a_base64(sha256, newline=False).decode()}:"
