"""Tests that the line parser for simple block YAML agrees with PyYAML and avoids repeated work."""

from __future__ import annotations

from random import Random

import pytest

from heroctl_core.config import yaml_lines, yaml_text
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
labels: {}
"""
WORDS = "a b: : - # --- ... ' \" \\ { } [ ] {} [] , ? & * ! | > % @ ` ~ = << . / $ 0 -1 1e3 NO null"
SPACES = ": |- | #| |  |\n|\n  |\n- |\n---\n|\t|\r|\x85|\u2028|\ufeff|\xa0|é"
FRAGMENTS = WORDS.split() + SPACES.split("|")


def mutate(text: str, random: Random) -> str:
    """Insert a fragment, delete a few characters, or move a line."""
    if random.random() < 0.3:
        lines = text.split("\n")
        line = lines.pop(random.randrange(len(lines)))
        lines.insert(random.randrange(len(lines) + 1), " " * random.randrange(3) + line)
        return "\n".join(lines)
    start = random.randrange(len(text) + 1)
    return text[:start] + random.choice(["", *FRAGMENTS]) + text[start + random.randrange(4) :]


def check_agreement(text: str) -> bool:
    """Assert that the full parser agrees without problems; return False if the text is declined."""
    values = yaml_text.try_fast_parse(text)
    if values is None:
        return False
    documents = list(yaml_text.parse_documents(text))
    assert repr([document.value for document in documents]) == repr(values), text
    assert not any(d.problems or d.number_spellings or d.warnings for d in documents), text
    return True


def test_mutated_documents_are_parsed_like_the_full_parser_or_declined() -> None:
    random = Random(1)
    texts = [mutate(mutate(DOCUMENT, random), random) for _ in range(3000)]
    assert sum(map(check_agreement, texts)) > 300


@pytest.mark.parametrize("depth", range(NESTING - 4, NESTING + 3))
@pytest.mark.parametrize("prefix", ["", "- "])
def test_nesting_limit_is_that_of_the_full_parser(depth: int, prefix: str) -> None:
    levels = depth // 2 if prefix else depth
    check_agreement("\n".join(f"{'  ' * level}{prefix}a:" for level in range(levels)) + " 1")


def test_block_documents_do_not_start_pyyaml(monkeypatch: pytest.MonkeyPatch) -> None:
    expected = next(yaml_text.parse_documents(DOCUMENT)).value
    monkeypatch.setattr(yaml_text, "_PARSER", lambda _: pytest.fail("PyYAML was started"))
    assert yaml_text.try_fast_parse(f"---\n{DOCUMENT}---\n{DOCUMENT}") == [expected, expected]


def test_repeated_lines_are_analyzed_once() -> None:
    def count_scalars(copies: int) -> int:
        scalars: list[str] = []
        text = "---\n".join([DOCUMENT] * copies)
        assert yaml_lines.try_parse_lines(text, lambda word: scalars.append(word) or word)
        return len(scalars)

    assert count_scalars(50) == count_scalars(1)


def test_documents_do_not_share_empty_collections() -> None:
    first, second = yaml_text.try_fast_parse("a: []\nb: {}\n---\na: []\nb: {}\n")
    assert first["a"] is not second["a"] and first["b"] is not second["b"]
