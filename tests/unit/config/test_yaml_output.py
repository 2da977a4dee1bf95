"""Tests that written YAML is readable, has no control characters, and parses to the same values."""

from __future__ import annotations

from random import Random

import pytest
import yaml

from heroctl_cli.terminal.output import escape_control_characters
from heroctl_core.config.documents import read_documents
from heroctl_core.config.yaml_output import dump
from heroctl_core.config.yaml_text import Value

WORDS = r"""
a 0 1 7 - + . _ : e E x 0x 0o 0b inf .inf .NaN No off null ~ 1:30 2026-01-01 T10:00:00Z
= << " ' \ & * ! % @ ` | > ? , [ ] { } # --- ... // /* é 😀 設
"""
FRAGMENTS = [
    *WORDS.split(),
    *"   \n\n\n\t\r\0\x1b\x7f\x85\xa0\u200d\u201c\u2028\u202e\u3164\ufeff\uffff\U000e0001",
    "設" * 240,
    "x" * 1100,
]


def build_value(random: Random, depth: int = 0) -> Value:
    def build_text() -> str:
        return "".join(random.choices(FRAGMENTS, k=random.choice([0, 1, 1, 2, 2, 3, 5])))

    choice = random.randrange(0 if depth < 3 else 2, 6)
    if choice == 0:
        return [build_value(random, depth + 1) for _ in range(random.randrange(4))]
    if choice == 1:
        return {build_text(): build_value(random, depth + 1) for _ in range(random.randrange(4))}
    if choice == 2:
        return random.choice([None, True, False, 0, -7, 10**30, 1.5, 1e300, -1e-7, 2.0])
    return build_text()


def check_round_trip(value: Value) -> None:
    text = dump(value)
    assert escape_control_characters(text) == text
    assert repr(yaml.safe_load(text)) == repr(value)
    [document] = read_documents(text, name="")
    assert repr(document.value) == repr(value)
    assert not (document.problems or document.ambiguities or document.number_spellings)


def test_values_parse_back() -> None:
    random = Random(1)
    for _ in range(400):
        check_round_trip([build_value(random), build_value(random)])


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"title": "Größe 🚀", "at": "10.0.0.1:7101"}, "title: Größe 🚀\nat: 10.0.0.1:7101\n"),
        ({"a": [{"b": [], "c": [[1, 2]]}]}, "a:\n- b: []\n  c:\n  - - 1\n    - 2\n"),
        ({"a": "x\n\ny\n", "b": "x\ny"}, "a: |\n  x\n\n  y\nb: |-\n  x\n  y\n"),
        (["é\u202e", "é"], '- "é\\u202E"\n- é\n'),
        ([float("inf"), "\ud800"], '- .inf\n- "\\uD800"\n'),
    ],
)
def test_only_what_must_be_is_quoted_or_escaped(value: Value, text: str) -> None:
    assert dump(value) == text
