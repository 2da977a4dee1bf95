"""The quick way through YAML in which nothing has to be told: it must never say anything else."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.base.text import TextParseError
from heroctl_core.config import yaml_text
from heroctl_core.limits import NESTING

# What a value, a key or a line may begin with, go on with or be, and be taken for something else.
WORDS = """\
web a b 1 0 -1 1.5 3.10 1_000 0x1f 010 1e3 .5 .inf .nan NO yes true True null ~ 1:30 2026-01-01 = <<
"web" 'web' "1" "\\ud83d" "\\x07" '' & &a *a ! !!str !x % @ ` | > ? - : , [ ] { } # -- --- ... é 😀
"""
SPACES = "|| |  |\t|\n|\n  |\n- |\na: |\nb: |: |- | #|\xa0|\ufeff|\u201cx\u201d"
PIECES = WORDS.split() + SPACES.split("|")


def is_as_read(text: str) -> bool:
    """Whether the quick way gives what the careful one gives; False where it leaves it to that."""
    plain = yaml_text.try_fast_parse(text)
    if plain is None:
        return False
    found = list(yaml_text.parse_documents(text))
    assert repr([document.value for document in found]) == repr(plain)  # 1 is not true, nor 1.0
    assert not any(document.problems or document.number_spellings for document in found)
    return True


@given(st.lists(st.sampled_from(PIECES)).map("".join))
def test_it_gives_what_the_careful_way_gives(text: str) -> None:
    """What has to be told about a text, as a number that was typed otherwise, is left to that."""
    is_as_read(text)


@pytest.mark.parametrize(
    "text",
    [
        "kind: job\nname: web\nspec: {image: 'web:1', ports: [80, 443], ratio: 0.5, on-call: true}",
        "a:\n- b: |\n    two\n    lines\n  c: null\n---\n---\n# only this\n---\nd: 'x'\n...\n",
    ],
)
def test_what_people_write_goes_the_quick_way(text: str) -> None:
    """Or a large folder would take three times as long."""
    assert is_as_read(text)


@pytest.mark.parametrize(
    "text",
    [
        *("a: 1\na: 2", "a: NO", "a: 3.10", "a: &x 1", "1: a", "? [a]\n: b", "? a"),
        *('a: "\\ud83d"', "a: \u201cx\u201d", "a: 2026-01-01", "a: [", "a: \x07", "a: b: c"),
        "[" * (NESTING + 2) + "]" * (NESTING + 2),
    ],
)
def test_what_has_to_be_told_goes_the_careful_way(text: str) -> None:
    """Which refuses it, with its place."""
    assert yaml_text.try_fast_parse(text) is None
    try:
        assert any(
            each.problems or each.number_spellings for each in yaml_text.parse_documents(text)
        )
    except TextParseError:
        pass
