"""Tests that the fast YAML path never disagrees with the full parser."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.base.text import TextParseError
from heroctl_core.config import yaml_text
from heroctl_core.limits import NESTING

# These fragments can be misread as part of a value, a key or a line.
WORDS = """\
web a b 1 0 -1 1.5 3.10 1_000 0x1f 010 1e3 .5 .inf .nan NO yes true True null ~ 1:30 2026-01-01 = <<
"web" 'web' "1" "\\ud83d" "\\x07" '' & &a *a ! !!str !x % @ ` | > ? - : , [ ] { } # -- --- ... é 😀
"""
SPACES = "|| |  |\t|\n|\n  |\n- |\na: |\nb: |: |- | #|\xa0|\ufeff|\u201cx\u201d"
FRAGMENTS = WORDS.split() + SPACES.split("|")


def check_fast_parse(text: str) -> bool:
    """Assert that both parsers agree; return False if the fast path declines the text."""
    plain = yaml_text.try_fast_parse(text)
    if plain is None:
        return False
    found = list(yaml_text.parse_documents(text))
    # repr() distinguishes 1, True and 1.0.
    assert repr([document.value for document in found]) == repr(plain)
    assert not any(document.problems or document.number_spellings for document in found)
    return True


@given(st.lists(st.sampled_from(FRAGMENTS)).map("".join))
def test_fast_path_agrees_with_the_full_parser(text: str) -> None:
    check_fast_parse(text)


@pytest.mark.parametrize(
    "text",
    [
        "kind: job\nname: web\nspec: {image: 'web:1', ports: [80, 443], ratio: 0.5, on-call: true}",
        "a:\n- b: |\n    two\n    lines\n  c: null\n---\n---\n# only this\n---\nd: 'x'\n...\n",
    ],
)
def test_typical_documents_take_the_fast_path(text: str) -> None:
    """Otherwise a large directory would take three times as long."""
    assert check_fast_parse(text)


@pytest.mark.parametrize(
    "text",
    [
        *("a: 1\na: 2", "a: NO", "a: 3.10", "a: &x 1", "1: a", "? [a]\n: b", "? a"),
        *('a: "\\ud83d"', "a: \u201cx\u201d", "a: 2026-01-01", "a: [", "a: \x07", "a: b: c"),
        "[" * (NESTING + 2) + "]" * (NESTING + 2),
    ],
)
def test_problematic_documents_take_the_full_parser(text: str) -> None:
    assert yaml_text.try_fast_parse(text) is None
    try:
        assert any(
            each.problems or each.number_spellings for each in yaml_text.parse_documents(text)
        )
    except TextParseError:
        pass
