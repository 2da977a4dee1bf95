"""Strict parsing of untrusted JSON, with line and column numbers in errors, and JSON diffs.

Duplicate keys, NaN and lone surrogates are rejected. Numbers follow the JSON specification. Error
messages never quote a value, because it may be a secret. All functions are pure.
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
from .text import TextParseError, compute_position_after

Path = tuple[str | int, ...]
TextPosition = tuple[int, int]  # line and column, both starting at 1

_SPACE: Final = re.compile(r"[ \t\r\n]*")
_JSON_START: Final = re.compile(r'[\[{][\[{\s]*(?:"|//|/\*)|//|/\*')
_CONSTANT: Final = re.compile(r"NaN|-?Infinity")
_ALLOWED_VALUES: Final = (
    "allowed: text in double quotes, a number, true, false, null, {...} and [...]"
)
ValuePair = tuple[Any, Any]  # the old and new value; None if absent


def looks_like_json(text: str, offset: int = 0) -> bool:
    """Check whether the text starts like JSON rather than like handwritten YAML."""
    return bool(_JSON_START.match(text, skip_whitespace(text, offset)))


def skip_whitespace(text: str, offset: int) -> int:
    """Return the index of the first non-whitespace character at or after `offset`."""
    return _SPACE.match(text, offset).end()  # type: ignore[union-attr]


def load(text: str) -> Any:
    """Parse text that contains exactly one JSON value, or raise TextParseError."""
    value, end = parse_next_json_value(text, 0)
    if end < len(text):
        raise TextParseError(
            "there is extra text after the value", *compute_position_after(text[:end])
        )
    return value


def parse_next_json_value(text: str, offset: int) -> tuple[Any, int]:
    """Parse the JSON value at `offset`; return it and the index of the next token."""
    offset = skip_whitespace(text, offset)
    try:
        value, end = _STRICT_DECODER.raw_decode(text, offset)
        if text.find("\\u", offset, end) >= 0:  # Only these escapes can produce a lone surrogate.
            json.dumps(value, ensure_ascii=False).encode()
    except json.JSONDecodeError as error:
        raise _convert_syntax_error(text, error) from error
    except (ValueError, RecursionError) as error:
        find_key_and_value_positions(text, offset)
        raise TextParseError(
            "this JSON value cannot be stored", *compute_position_after(text[:offset])
        ) from error
    return value, skip_whitespace(text, end)


@dataclass(slots=True)
class JsonPositions:
    """The line and column of each value and each key in a JSON document."""

    values: dict[Path, TextPosition] = field(default_factory=dict)
    keys: dict[Path, TextPosition] = field(default_factory=dict)


def find_line_starts(text: str) -> list[int]:
    """Return the offset at which each line begins."""
    return [0, *(match.end() for match in re.finditer("\n", text))]


def find_key_and_value_positions(
    text: str, offset: int = 0, line_starts: list[int] | None = None
) -> JsonPositions:
    """Return the positions of all values and keys in the JSON value at `offset`.

    Raise TextParseError at the first violation of strict JSON. The syntax must be valid up to that
    point. Pass `line_starts` to locate many values in one text without rescanning it.
    """
    scanner = _PositionScanner(text, line_starts or find_line_starts(text))
    scanner.scan_value(offset, ())
    return scanner.positions


class _PositionScanner:
    """A scanner that records positions in text that the standard JSON parser has accepted."""

    def __init__(self, text: str, line_starts: list[int]) -> None:
        self.positions = JsonPositions()
        self._text = text
        self._line_starts = line_starts

    def scan_value(self, offset: int, path: Path) -> int:
        """Record the positions within the value at `offset`, and return where it ends."""
        offset = skip_whitespace(self._text, offset)
        self.positions.values[path] = self._get_line_and_column(offset)
        if self._text[offset] not in "[{":
            return self._scan_scalar(offset)[1]
        if len(path) >= limits.NESTING:
            raise self._build_parse_error(f"nested deeper than {limits.NESTING} levels", offset)
        is_map = self._text[offset] == "{"
        index = 0
        offset = skip_whitespace(self._text, offset + 1)
        while self._text[offset] not in "]}":
            child_path = (*path, index)
            if is_map:
                child_path, offset = self._scan_key(offset, path)
            offset = skip_whitespace(self._text, self.scan_value(offset, child_path))
            index += 1
            if self._text[offset] == ",":
                offset = skip_whitespace(self._text, offset + 1)
        return offset + 1

    def _scan_key(self, offset: int, path: Path) -> tuple[Path, int]:
        key, end = self._scan_scalar(offset)
        child_path = (*path, key)
        if child_path in self.positions.keys:
            line = self.positions.keys[child_path][0]
            raise self._build_parse_error(
                f"{key if is_plain_word(key) else HIDDEN}: duplicate key, first in line {line}",
                offset,
            )
        self.positions.keys[child_path] = self._get_line_and_column(offset)
        return child_path, skip_whitespace(self._text, end) + 1  # Skip the colon.

    def _scan_scalar(self, offset: int) -> tuple[Any, int]:
        if constant := _CONSTANT.match(self._text, offset):
            raise self._build_parse_error(
                f"{constant[0]} is not a JSON value; {_ALLOWED_VALUES}", offset
            )
        try:
            value, end = _LENIENT_DECODER.raw_decode(self._text, offset)
        except ValueError as error:  # The syntax is known to be valid.
            raise self._build_parse_error(
                "the number has too many digits: quote this", offset
            ) from error
        if isinstance(value, str) and re.search("[\ud800-\udfff]", value):
            raise self._build_parse_error(
                "an escape is a lone surrogate: write the character itself", offset
            )
        return value, end

    def _get_line_and_column(self, offset: int) -> TextPosition:
        line = bisect(self._line_starts, offset)
        return line, offset - self._line_starts[line - 1] + 1

    def _build_parse_error(self, problem: str, offset: int) -> TextParseError:
        return TextParseError(problem, *self._get_line_and_column(offset))


def _convert_syntax_error(text: str, error: json.JSONDecodeError) -> TextParseError:
    """Describe a syntax error in our own words, because json's messages vary by version."""
    offset = skip_whitespace(text, error.pos)
    before = text[:offset].rstrip()
    character = text[offset : offset + 1]
    if error.msg.startswith("Unterminated"):
        problem = "this string has no closing quote"
    elif error.msg.startswith("Invalid control"):
        offset = error.pos
        problem = "a string contains a line break or tab; write \\n or \\t"
    elif error.msg.startswith("Invalid \\"):
        offset = error.pos
        problem = "unknown escape sequence; double the backslash, as in C:\\\\data"
    elif character == "," and text[skip_whitespace(text, offset + 1) :][:1] in ("}", "]"):
        problem = "trailing comma after the last item: remove it"
    elif before.endswith(",") and character in ("}", "]"):
        offset = len(before) - 1
        problem = "trailing comma after the last item: remove it"
    elif character == "":
        problem = "the text ends unexpectedly" if before else "the text is empty"
    elif character in ("/", "#"):
        problem = "JSON has no comments: remove this one, or write YAML"
    elif error.msg.startswith("Expecting property"):
        problem = "a key must be in double quotes"
    elif error.msg.startswith("Expecting ':'"):
        problem = "a colon is missing before this"
    elif error.msg.startswith("Expecting ','") and text[offset - 1].isspace() | (
        character in "\"'[{"
    ):
        problem = "a comma is missing before this"
    else:
        problem = f"this is not a JSON value; {_ALLOWED_VALUES}"
    return TextParseError(problem, *compute_position_after(text[:offset]))


def build_dict_rejecting_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Return a JSON object as a dict, or raise ValueError if it repeats a key."""
    result = dict(pairs)
    if len(result) < len(pairs):
        raise ValueError("duplicate key")
    return result


def reject_nan_or_infinity(name: str) -> Never:
    """Raise ValueError for a constant that Python's parser accepts, but JSON does not have."""
    raise ValueError(f"{name} is not valid JSON")


_LENIENT_DECODER: Final = json.JSONDecoder()
_STRICT_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=build_dict_rejecting_duplicates, parse_constant=reject_nan_or_infinity
)


def diff_fields(
    before: Mapping[str, Any], after: Mapping[str, Any], *, hidden: Container[str] = ()
) -> dict[str, ValuePair]:
    """Return the old and new value of each changed field, by a path such as `spec.ports[1]`.

    The values of the top-level fields in `hidden` are replaced with a placeholder. If the paths of
    all changes in one list or map together exceed DIFF_PATH_BYTES, the whole list or map is
    reported as a single change, which bounds the size of the result.
    """
    result: dict[str, ValuePair] = {}
    for key in sorted({*before, *after}):
        changes = _find_changed_fields(before.get(key), after.get(key), (key,), len(key))
        if changes and key in hidden:
            result[key] = HIDDEN, HIDDEN
        else:
            result.update(("".join(change.steps), change.values) for change in changes)
    return result


class _FieldChange(NamedTuple):
    """One changed field in a JSON diff, with its path and its old and new values.

    The path is kept as separate steps, and is joined only if the change is reported.
    """

    steps: tuple[str, ...]
    path_length: int
    values: ValuePair


def _find_changed_fields(
    old: Any, new: Any, steps: tuple[str, ...], path_length: int
) -> list[_FieldChange]:
    children: Iterator[tuple[str, ValuePair]]
    if isinstance(old, dict) and isinstance(new, dict):
        children = ((f".{key}", (old.get(key), new.get(key))) for key in sorted({*old, *new}))
    elif isinstance(old, list) and isinstance(new, list):
        children = ((f"[{index}]", pair) for index, pair in enumerate(zip_longest(old, new)))
    else:
        return [] if is_same_json(old, new) else [_FieldChange(steps, path_length, (old, new))]
    changes: list[_FieldChange] = []
    total_length = 0
    for step, pair in children:
        child_changes = _find_changed_fields(*pair, (*steps, step), path_length + len(step))
        changes += child_changes
        total_length += sum(change.path_length for change in child_changes)
        if total_length > limits.DIFF_PATH_BYTES:
            return [_FieldChange(steps, path_length, (old, new))]
    return changes


def replace_non_json_values(value: Any, depth: int = 0) -> Any:
    """Return a copy of `value` with each item that JSON cannot hold replaced by its `repr`."""
    if not isinstance(value, dict | list | tuple):
        is_finite = isinstance(value, float) and math.isfinite(value)
        return value if is_finite or isinstance(value, str | int | None) else repr(value)
    if depth > 2 * limits.NESTING:  # a document adds some levels around a valid value
        return "(nested too deeply)"
    if isinstance(value, dict):
        return {str(key): replace_non_json_values(item, depth + 1) for key, item in value.items()}
    return [replace_non_json_values(item, depth + 1) for item in value]


def is_same_json(old: Any, new: Any) -> bool:
    """Compare two JSON values strictly. Unlike `==`, treat 1, 1.0 and true as different."""
    if type(old) is type(new) is str:  # This is the common case.
        return bool(old == new)
    return json.dumps(old, sort_keys=True) == json.dumps(new, sort_keys=True)
