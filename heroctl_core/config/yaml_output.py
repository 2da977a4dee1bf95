"""Write plain values as block-style YAML that parses back to the same values.

PyYAML is not used. Its fast emitter escapes every emoji, its other one takes ten times as long as
JSON, and importing it takes longer than a request to a node.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from json.encoder import encode_basestring
from typing import Any, Final

from ..base.deferred import LazyPattern
from ..base.text import find_stray_character

_KEYWORDS: Final = frozenset(
    {"", "~", "=", "<<", "-", "?", "null", "true", "false", "yes", "no", "on", "off"}
)
# At the start of a document, // and /* would be taken for JSON with a comment.
_SYNTAX_PREFIXES: Final = (*" #,[]{}&*!|>'\"%@`:", "- ", "? ", "---", "...", "//", "/*")
# This covers the numbers and times of YAML 1.1 and 1.2.
_NUMBER_OR_TIME: Final = LazyPattern(
    r"[-+]?(?:(?:[0-9][0-9_]*(?::[0-5]?[0-9])*(?:\.[0-9_]*)?|\.[0-9_]+)(?:[eE][-+]?[0-9]+)?"
    r"|0[box][0-9a-fA-F_]+|\.(?i:inf|nan))|[0-9]{4}-[0-9][0-9]?-[0-9][0-9]?(?:[Tt ].*)?"
)
_UNQUOTED_LENGTH_MAX: Final = 1000  # Quoting longer text is much faster than examining it.
_SIMPLE_KEY_LENGTH_MAX: Final = 250  # A parser looks for the colon only within 1024 bytes.
_FLOAT_WORDS: Final = {"inf": ".inf", "-inf": "-.inf", "nan": ".nan"}


def dump(value: object) -> str:
    """Serialize `value` as YAML, keeping key order and escaping control characters."""
    parts: list[str] = []
    if isinstance(value, dict | list | tuple) and value:
        _write_collection(value, "", "\n", parts.append)
    else:
        _write_leaf(value, "", "\n", parts.append)
    parts.append("\n")
    return "".join(parts)


def _write_collection(
    collection: Any, before: str, newline: str, write: Callable[[str], None]
) -> None:
    """Write a mapping or list that is not empty.

    `before` precedes its first entry, and `newline`, which includes the indentation, the others.
    """
    is_mapping = isinstance(collection, dict)
    for entry in collection:
        if is_mapping:
            label = _format_key(entry, newline)
            item = collection[entry]
        else:
            label = "-"
            item = entry
        kind = type(item)
        if kind is str and len(item) <= _UNQUOTED_LENGTH_MAX and "\n" not in item:
            write(f"{before}{label} {_format_line(item)}")
        elif kind is int:
            write(f"{before}{label} {item}")
        elif not (isinstance(item, (dict, list, tuple)) and item):
            _write_leaf(item, f"{before}{label} ", newline, write)
        elif not is_mapping:
            _write_collection(item, f"{before}- ", f"{newline}  ", write)
        else:
            inner = f"{newline}  " if isinstance(item, dict) else newline
            _write_collection(item, f"{before}{label}{inner}", inner, write)
        before = newline


def _write_leaf(value: object, before: str, newline: str, write: Callable[[str], None]) -> None:
    """Write a scalar or an empty collection."""
    write(before)
    if isinstance(value, str):
        write(_format_text(str(value), newline))
    elif isinstance(value, bool):
        write("true" if value else "false")
    elif isinstance(value, float):
        text = repr(value)
        # YAML 1.1 reads a number without a decimal point as text.
        write(text if "." in text else _FLOAT_WORDS.get(text) or text.replace("e", ".0e"))
    elif isinstance(value, int):
        write(f"{value:d}")
    elif isinstance(value, dict | list | tuple):
        write("{}" if isinstance(value, dict) else "[]")
    elif value is None:
        write("null")
    else:
        raise TypeError(f"{type(value).__name__} cannot be written as YAML")


@lru_cache(maxsize=4096)  # Keys repeat often.
def _format_key(key: str, newline: str) -> str:
    text = _format_line(str(key))
    return f"{text}:" if len(text) <= _SIMPLE_KEY_LENGTH_MAX else f"? {text}{newline}:"


def _format_text(text: str, newline: str) -> str:
    """Format text of any length, as a block if it has several lines, so that it is editable."""
    body = text.removesuffix("\n")
    if "\n" not in body:
        return _format_line(text)
    has_blank_edge = body[0] in " \n" or body[-1] in " \n" or " \n" in body
    if has_blank_edge or not body.replace("\n", "").isprintable():
        return _quote_with_escapes(text)
    header = "|" if text.endswith("\n") else "|-"
    lines = [f"{newline}  {line}" if line else "\n" for line in body.split("\n")]
    return header + "".join(lines)


def _format_line(text: str) -> str:
    """Format text on one line, in quotes only if a reader could mistake it for something else."""
    if not text.isprintable():
        return _quote_with_escapes(text)
    if text.isalnum():  # This is the fast path: such text has no punctuation.
        needs_quotes = len(text) <= len("false") and text.lower() in _KEYWORDS
    else:
        needs_quotes = len(text) > _UNQUOTED_LENGTH_MAX or _looks_like_syntax(text)
    if needs_quotes or (text[0] in "0123456789+-." and _NUMBER_OR_TIME.fullmatch(text)):
        return "'" + text.replace("'", "''") + "'"
    if not text.isascii() and find_stray_character(text):
        return _quote_with_escapes(text)
    return text


def _looks_like_syntax(text: str) -> bool:
    return (
        text in _KEYWORDS
        or (not text[0].isalnum() and text.startswith(_SYNTAX_PREFIXES))
        or text[-1] in " :"
        or ": " in text
        or " #" in text
    )


def _quote_with_escapes(text: str) -> str:
    quoted = encode_basestring(text)  # YAML has all the escapes of JSON.
    if quoted.isprintable():
        return quoted
    codes = [ord(character) for character in set(quoted) if not character.isprintable()]
    return quoted.translate({c: f"\\u{c:04X}" if c <= 0xFFFF else f"\\U{c:08X}" for c in codes})
