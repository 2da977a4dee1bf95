"""Tests for strict JSON parsing and its error positions."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.base.json_text import find_key_and_value_positions, load
from heroctl_core.base.text import TextParseError

VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=9), inner),
    max_leaves=20,
)


@given(VALUES, st.sampled_from([None, 2, "\t"]))
def test_every_value_is_parsed_and_located(value: object, indent: int | str | None) -> None:
    text = json.dumps(value, indent=indent, allow_nan=False)
    assert load(text) == value
    found = find_key_and_value_positions(text)
    lines = text.split("\n")
    for path, (line, column) in found.values.items():
        here: object = value
        for part in path:
            here = here[part]  # type: ignore[index]
        begin = json.dumps(here)[0]
        assert lines[line - 1][column - 1] == begin, path
    assert set(found.keys) == {path for path in found.values if path and type(path[-1]) is str}


@pytest.mark.parametrize(
    ("text", "place", "expected"),
    [
        ('{"a": 1,}', (1, 8), "trailing comma after the last item"),
        ("[1,\n 2 ,\n]", (2, 4), "trailing comma after the last item"),
        ('{"a": 1, // one\n"b": 2}', (1, 10), "no comments"),
        ('{"a": 1 # one\n}', (1, 9), "no comments"),
        ('{"a": 1, b: 2}', (1, 10), "a key must be in double quotes"),
        ("{'a': 1}", (1, 2), "a key must be in double quotes"),
        ('{"a" 1}', (1, 6), "a colon is missing"),
        ('{"a": 1\n "b": 2}', (2, 2), "a comma is missing"),
        ('{"a": "x\ny"}', (1, 9), "a line break or tab"),
        ('{"a": "C:\\data"}', (1, 10), "double the backslash"),
        ('{"a": "x', (1, 7), "no closing quote"),
        ('{"a": True}', (1, 7), "not a JSON value; allowed: text in double quotes"),
        ('{"a": 01}', (1, 8), "not a JSON value"),
        ('{"a": NaN}', (1, 7), "NaN is not a JSON value"),
        ('{"a": -Infinity}', (1, 7), "-Infinity is not a JSON value"),
        ('{"a": {"b": 1}', (1, 15), "ends unexpectedly"),
        (" ", (1, 2), "is empty"),
        ('{"a": 1} {"a": 2}', (1, 10), "extra text after the value"),
        ('{"a": {"b": 1,\n "b": 2}}', (2, 2), "b: duplicate key, first in line 1"),
        (r'{"a": ["\ud800"]}', (1, 8), "a lone surrogate"),
        ('{"a": ' + "9" * 5000 + "}", (1, 7), "too many digits: quote this"),
        ("[" * 100_000, (1, 33), "nested deeper than 32 levels"),
    ],
)
def test_syntax_error_has_position_and_explanation(
    text: str, place: tuple[int, int], expected: str
) -> None:
    with pytest.raises(TextParseError) as caught:
        load(text)
    assert (caught.value.line, caught.value.column) == place, caught.value
    assert expected in caught.value.problem
