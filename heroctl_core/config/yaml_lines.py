"""Parse simple block YAML line by line, several times as fast as through PyYAML's events.

This covers what most resource files contain: nested mappings and lists with one ASCII value on each
line. Such lines repeat across documents, so each distinct line is analyzed only once. The module
reports no errors. It declines any other text, which the caller then passes to PyYAML.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from typing import Any, Final

from .. import limits

# Possessive groups would be shorter, but early releases of Python 3.11 match them incorrectly.
_LINE: Final = re.compile(
    r"""
    (\ *) (?!\ ) (-\ )?  # the indentation and the dash of a list item
    (?: ([A-Za-z_][\w./-]{0,99}) : (?:\ +(?!\ )|\Z) )?  # the key
    (?: ( (?:[\w/.$]|-(?=[\w-])) [!-9;-~]*  # an unquoted value, which ends before ": " and " #"
          (?: (?: :(?=[!-~]) | \ +(?=[!"$-~]) ) [!-9;-~]* )* )
      | ( '[ -&(-~]*' | "[ !\#-\[\]-~]*" )  # a quoted value without escapes
      | ( \{\} | \[\] )  # an empty collection
    )?
    \ * (?: (?<![^ ]) \# [^\r\x85\u2028\u2029]* )?  # a comment without any of YAML's line breaks
    """,
    re.ASCII | re.VERBOSE,
)
_MAX_LINE_LENGTH: Final = 4096  # This bounds the memory that matching needs.
_CACHED_LINES: Final = 4096
_BLOCK: Final = object()  # The value of a key whose mapping or list follows on the next lines.

# A line's level, key and value. The level is twice the indentation, plus one for a list item,
# because a list may have the same indentation as its key. An empty collection is given as its type,
# so that documents never share a mutable value.
_Line = tuple[int, str | None, Any]


class _UnsupportedSyntax(Exception):
    """The text is not simple block YAML."""


def try_parse_lines(text: str, parse_unquoted: Callable[[str], Any]) -> list[Any] | None:
    """Return the non-empty documents of `text`, or None if it is not simple block YAML.

    `parse_unquoted` converts an unquoted key or value. Its exceptions propagate.
    """
    parse_line = lru_cache(_CACHED_LINES)(partial(_parse_line, parse_unquoted))
    try:
        documents = [
            _build_document(filter(None, map(parse_line, part.split("\n"))))
            for part in f"\n{text}".split("\n---\n")
        ]
    except _UnsupportedSyntax:
        return None
    return [document for document in documents if document is not None]


def _parse_line(parse_unquoted: Callable[[str], Any], line: str) -> _Line | None:
    """Split a line into its level, key and value. Return None for a blank line or a comment."""
    match = _LINE.fullmatch(line) if len(line) <= _MAX_LINE_LENGTH else None
    if match is None:
        raise _UnsupportedSyntax
    indentation, dash, key, unquoted, quoted, empty = match.groups()
    if unquoted:
        value = parse_unquoted(unquoted)
    elif quoted:
        value = quoted[1:-1]
    elif empty:
        value = dict if empty == "{}" else list
    else:
        value = _BLOCK
    if key is None:
        if not dash and value is _BLOCK:
            return None
        if not dash or value is _BLOCK:
            raise _UnsupportedSyntax
    elif not isinstance(parse_unquoted(key), str):
        raise _UnsupportedSyntax
    return 2 * len(indentation) + bool(dash), key, value


def _build_document(lines: Iterable[_Line]) -> Any:
    """Nest the lines of one document by their levels. Return None for an empty document."""
    root: dict[str, Any] = {}
    parents: list[tuple[int, Any]] = []
    collection: Any = root
    current_level = -1
    open_key: str | None = ""  # The key whose block must begin on the next line.
    for level, key, parsed in lines:
        if open_key is not None:
            if level <= current_level or len(parents) + 3 > limits.NESTING:
                raise _UnsupportedSyntax
            parents.append((current_level, collection))
            child: Any = [] if level & 1 else {}
            collection[open_key] = child
            current_level, collection, open_key = level, child, None
        elif level != current_level:
            while level < current_level:
                current_level, collection = parents.pop()
            if level != current_level:
                raise _UnsupportedSyntax
        value = parsed() if parsed.__class__ is type else parsed
        if key is None:
            collection.append(value)
            continue
        if level & 1:  # The item is a mapping, whose keys are two columns to the right of the dash.
            parents.append((level, collection))
            collection.append(child := {})
            current_level, collection = level + 3, child
        elif key in collection:
            raise _UnsupportedSyntax
        if value is _BLOCK:
            open_key = key
        else:
            collection[key] = value
    if open_key:
        raise _UnsupportedSyntax
    return root.get("")
