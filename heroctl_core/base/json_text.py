"""JSON from outside as values, read strictly: what is wrong is told with line and column.

Pure. Strict: no key twice, no NaN, no half characters. Numbers are what JSON says they are. No
message shows a value: it may be a secret.
"""

from __future__ import annotations

import json
import math
import re
from bisect import bisect
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Any, Final, NamedTuple, Never

from .. import limits
from .redaction import HIDDEN as HIDDEN
from .redaction import is_plain_word
from .text import Unreadable, place

Path = tuple[str | int, ...]
Place = tuple[int, int]  # line and column, both from 1

_SPACE: Final = re.compile(r"[ \t\r\n]*")
_BEGIN: Final = re.compile(r'[\[{][\[{\s]*(?:"|//|/\*)|//|/\*')
_CONSTANT: Final = re.compile(r"NaN|-?Infinity")
_VALUES: Final = "allowed: text in double quotes, a number, true, false, null, {...} and [...]"
Pair = tuple[Any, Any]  # before and after; None where there is nothing


def is_meant(text: str, at: int = 0) -> bool:
    """True for what begins as JSON does, and as no YAML that people write by hand."""
    return bool(_BEGIN.match(text, skip_space(text, at)))


def skip_space(text: str, at: int) -> int:
    """Where the next character stands that is no white space."""
    return _SPACE.match(text, at).end()  # type: ignore[union-attr]


def load(text: str) -> Any:
    """The value of a text that is one JSON value; Unreadable for anything else."""
    value, end = load_next(text, 0)
    if end < len(text):
        raise Unreadable("there is more text behind the value", *place(text[:end]))
    return value


def load_next(text: str, at: int) -> tuple[Any, int]:
    """The value that begins there, and where the next thing behind it stands."""
    at = skip_space(text, at)
    try:
        value, end = _STRICT.raw_decode(text, at)
        if text.find("\\u", at, end) >= 0:  # only these can be half of a pair
            json.dumps(value, ensure_ascii=False).encode()
    except json.JSONDecodeError as error:
        raise _syntax(text, error) from error
    except (ValueError, RecursionError) as error:
        locate(text, at)
        raise Unreadable("JSON that cannot be kept", *place(text[:at])) from error
    return value, skip_space(text, end)


@dataclass(slots=True)
class Located:
    """Where each value and each key of a JSON value stands."""

    places: dict[Path, Place] = field(default_factory=dict)
    keys: dict[Path, Place] = field(default_factory=dict)


def find_line_starts(text: str) -> list[int]:
    """Return the offset at which each line begins."""
    return [0, *(match.end() for match in re.finditer("\n", text))]


def locate(text: str, at: int = 0, line_starts: list[int] | None = None) -> Located:
    """The places in the JSON value that begins there; Unreadable for what is JSON, but not strict.
    Its syntax must be right up to the first such place. Pass `line_starts` to locate many values
    in one text without scanning it for each."""
    walk = _Walk(text, line_starts or find_line_starts(text))
    walk.value(at, ())
    return walk.found


class _Walk:
    """Goes through a text that JSON's own reader, which forgets all places, has read before."""

    def __init__(self, text: str, line_starts: list[int]) -> None:
        self.found = Located()
        self._text = text
        self._lines = line_starts

    def value(self, at: int, path: Path) -> int:
        """Takes the value that begins there; where it ends."""
        at = skip_space(self._text, at)
        self.found.places[path] = self._place(at)
        if self._text[at] not in "[{":
            return self._scalar(at)[1]
        if len(path) >= limits.NESTING:
            raise self._wrong(f"nested deeper than {limits.NESTING} levels", at)
        is_map, number, at = self._text[at] == "{", 0, skip_space(self._text, at + 1)
        while self._text[at] not in "]}":
            here = (*path, number)
            if is_map:
                here, at = self._key(at, path)
            at = skip_space(self._text, self.value(at, here))
            number += 1
            if self._text[at] == ",":
                at = skip_space(self._text, at + 1)
        return at + 1

    def _key(self, at: int, path: Path) -> tuple[Path, int]:
        key, end = self._scalar(at)
        here = (*path, key)
        if here in self.found.keys:
            line = self.found.keys[here][0]
            raise self._wrong(
                f"{key if is_plain_word(key) else HIDDEN}: duplicate key, first in line {line}", at
            )
        self.found.keys[here] = self._place(at)
        return here, skip_space(self._text, end) + 1  # behind the colon

    def _scalar(self, at: int) -> tuple[Any, int]:
        if constant := _CONSTANT.match(self._text, at):
            raise self._wrong(f"{constant[0]} is no JSON value; {_VALUES}", at)
        try:
            value, end = _PLAIN.raw_decode(self._text, at)
        except ValueError as error:  # its syntax is right
            raise self._wrong("a number of too many digits: quote this", at) from error
        if isinstance(value, str) and re.search("[\ud800-\udfff]", value):
            raise self._wrong("an escape is half a character: write the character itself", at)
        return value, end

    def _place(self, at: int) -> Place:
        line = bisect(self._lines, at)
        return line, at - self._lines[line - 1] + 1

    def _wrong(self, what: str, at: int) -> Unreadable:
        return Unreadable(what, *self._place(at))


def _syntax(text: str, error: json.JSONDecodeError) -> Unreadable:
    """What is wrong, in our words: those of the library differ between releases of Python."""
    at = skip_space(text, error.pos)
    before = text[:at].rstrip()
    here = text[at : at + 1]
    if error.msg.startswith("Unterminated"):
        what = "this text has no closing quote"
    elif error.msg.startswith("Invalid control"):
        at, what = error.pos, "a line break or tab in a text; write \\n or \\t"
    elif error.msg.startswith("Invalid \\"):
        at, what = error.pos, "an unknown escape; write a backslash twice, as in C:\\\\data"
    elif here == "," and text[skip_space(text, at + 1) :][:1] in ("}", "]"):
        what = "a comma behind the last item: remove it"
    elif before.endswith(",") and here in ("}", "]"):
        at, what = len(before) - 1, "a comma behind the last item: remove it"
    elif here == "":
        what = "the text ends here, in the middle" if before else "the text is empty"
    elif here in ("/", "#"):
        what = "JSON has no comments: remove this one, or write YAML"
    elif error.msg.startswith("Expecting property"):
        what = "a key must be in double quotes"
    elif error.msg.startswith("Expecting ':'"):
        what = "a colon is missing before this"
    elif error.msg.startswith("Expecting ','") and text[at - 1].isspace() | (here in "\"'[{"):
        what = "a comma is missing before this"
    else:
        what = f"this is no JSON value; {_VALUES}"
    return Unreadable(what, *place(text[:at]))


def _mapping(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result = dict(pairs)
    if len(result) < len(pairs):
        raise ValueError("a key is there twice")
    return result


def _constant(name: str) -> Never:
    raise ValueError(f"{name} is no JSON")


_PLAIN: Final = json.JSONDecoder()
_STRICT: Final = json.JSONDecoder(object_pairs_hook=_mapping, parse_constant=_constant)


def differences(
    before: Mapping[str, Any], after: Mapping[str, Any], *, hidden: Container[str] = ()
) -> dict[str, Pair]:
    """Return both values of each changed field by its path, such as `spec.ports[1]`.

    The values of the top-level fields in `hidden` are withheld. A list or map whose changed paths
    would exceed DIFF_PATH_BYTES counts as one change, so the result is linear in the input.
    """
    result: dict[str, Pair] = {}
    for key in sorted({*before, *after}):
        changes = _find_changes(before.get(key), after.get(key), (key,), len(key))
        if changes and key in hidden:
            result[key] = HIDDEN, HIDDEN
        else:
            result.update(("".join(change.steps), change.values) for change in changes)
    return result


class _FieldChange(NamedTuple):
    """One changed field. Its path stays in steps until it is known to be part of the result."""

    steps: tuple[str, ...]
    path_length: int
    values: Pair


def _find_changes(
    old: Any, new: Any, steps: tuple[str, ...], path_length: int
) -> list[_FieldChange]:
    children: Iterator[tuple[str, Pair]]
    if isinstance(old, dict) and isinstance(new, dict):
        children = ((f".{key}", (old.get(key), new.get(key))) for key in sorted({*old, *new}))
    elif isinstance(old, list) and isinstance(new, list):
        children = ((f"[{index}]", pair) for index, pair in enumerate(zip_longest(old, new)))
    else:
        return [] if is_same(old, new) else [_FieldChange(steps, path_length, (old, new))]
    changes: list[_FieldChange] = []
    total_length = 0
    for step, pair in children:
        found = _find_changes(*pair, (*steps, step), path_length + len(step))
        changes += found
        total_length += sum(change.path_length for change in found)
        if total_length > limits.DIFF_PATH_BYTES:
            return [_FieldChange(steps, path_length, (old, new))]
    return changes


def replace_non_json(value: Any, depth: int = 0) -> Any:
    """Return a copy in which Python's notation replaces whatever JSON cannot represent."""
    if not isinstance(value, dict | list | tuple):
        is_finite = isinstance(value, float) and math.isfinite(value)
        return value if is_finite or isinstance(value, str | int | None) else repr(value)
    if depth > 2 * limits.NESTING:  # a document adds some levels around a valid value
        return "(nested too deeply)"
    if isinstance(value, dict):
        return {str(key): replace_non_json(item, depth + 1) for key, item in value.items()}
    return [replace_non_json(item, depth + 1) for item in value]


def is_same(old: Any, new: Any) -> bool:
    """True for equal values only; Python itself takes 1, 1.0 and true for the same."""
    if type(old) is type(new) is str:  # most are
        return bool(old == new)
    return json.dumps(old, sort_keys=True) == json.dumps(new, sort_keys=True)
