"""Tests that the YAML parser returns the values that YAML defines, or reports a problem."""

from __future__ import annotations

import re
from random import Random

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.base.text import TextParseError
from heroctl_core.config import yaml_text
from heroctl_core.config.documents import parse_values
from heroctl_core.limits import NESTING

DOCUMENT = """\
# A comment.
kind: job
name: web  # Another comment.
spec:
  image: registry.example/web:1

  ports:
  - 80
  - port: 443
    hosts:
      - a b
      - '*.example'
    tls: true
  - env:
      URL: "http://a/#b"
    ratio: 0.5
  args: []
  limits: {cpu: 1, names: [a b, '80', 80]}
labels: {}
"""
# These fragments can be misread as part of a value, a key or a line.
WORDS = """\
web a b 1 0 -1 1.5 3.10 1_000 0x1f 010 1e3 .5 .inf .nan NO yes true True null ~ 1:30 2026-01-01 = <<
"web" 'web' "1" "\\ud83d" "\\x07" '' & &a *a ! !!str !x % @ ` | > ? - : , [ ] { } # -- --- ... é 😀
"""
SPACES = (
    "|| |  |\t|\n|\n  |\n- |\na: |\nb: |: |- | #|\n---\n|\r|\x85|\u2028|\xa0|\ufeff|\u201cx\u201d"
)
FRAGMENTS = WORDS.split() + SPACES.split("|")


def check_parse(text: str) -> bool:
    """Assert that PyYAML reads the same values; return False if the text has a problem."""
    try:
        documents = list(yaml_text.parse_documents(text))
    except TextParseError:
        return False
    if any(each.problems or each.number_spellings for each in documents):
        return False
    if not re.search(r"[!<=]|1e3|(?<![0-9])\.5", text):  # HeroCtl has its own rules for these.
        expected = yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        values = (document.value for document in documents)
        # repr() distinguishes 1, True and 1.0.
        assert repr([v for v in values if v is not None]) == repr(
            [v for v in expected if v is not None]
        )
    return True


def mutate(text: str, random: Random) -> str:
    """Insert a fragment, delete a few characters, or move a line."""
    if random.random() < 0.3:
        lines = text.split("\n")
        line = lines.pop(random.randrange(len(lines)))
        lines.insert(random.randrange(len(lines) + 1), " " * random.randrange(3) + line)
        return "\n".join(lines)
    start = random.randrange(len(text) + 1)
    return text[:start] + random.choice(["", *FRAGMENTS]) + text[start + random.randrange(4) :]


@pytest.mark.slow
def test_mutated_documents_are_parsed_like_pyyaml_or_reported() -> None:
    random = Random(1)
    texts = [mutate(mutate(DOCUMENT, random), random) for _ in range(3000)]
    assert sum(map(check_parse, texts)) > 300


@pytest.mark.parametrize("depth", range(NESTING - 4, NESTING + 3))
@pytest.mark.parametrize("prefix", ["", "- "])
def test_nesting_is_limited(depth: int, prefix: str) -> None:
    levels = depth // 2 if prefix else depth
    text = "\n".join(f"{'  ' * level}{prefix}a:" for level in range(levels)) + " 1"
    assert check_parse(text) == (levels * (2 if prefix else 1) <= NESTING)


def test_documents_do_not_share_empty_collections() -> None:
    first, second = parse_values("a: []\nb: {}\n---\na: []\nb: {}\n", name="test")
    assert first["a"] is not second["a"] and first["b"] is not second["b"]


@given(st.lists(st.sampled_from(FRAGMENTS)).map("".join))
def test_any_text_is_parsed_like_pyyaml_or_reported(text: str) -> None:
    check_parse(text)


@pytest.mark.parametrize(
    "text",
    [
        "kind: job\nname: web\nspec: {image: 'web:1', ports: [80, 443], ratio: 0.5, on-call: true}",
        "a:\n- b: |\n    two\n    lines\n  c: null\n---\n---\n# only this\n---\nd: 'x'\n...\n",
    ],
)
def test_typical_documents_have_no_problems(text: str) -> None:
    assert check_parse(text)


@pytest.mark.parametrize(
    "text",
    [
        *("a: 1\na: 2", "a: NO", "a: 3.10", "a: &x 1", "1: a", "? [a]\n: b", "? a"),
        *('a: "\\ud83d"', "a: \u201cx\u201d", "a: 2026-01-01", "a: [", "a: \x07", "a: b: c"),
        *("a: {b:c}", "a: [&x []]", "a: *x", "a: b:1 c:2\nd:\n  b:1\n  c:2"),
        "[" * (NESTING + 2) + "]" * (NESTING + 2),
    ],
)
def test_problematic_documents_are_reported(text: str) -> None:
    assert not check_parse(text)
