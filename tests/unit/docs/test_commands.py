"""Check that every command, option and script in the documentation exists."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from tests.harness.operators import printed_commands
from tests.harness.paths import ROOT

PAGES = [
    path
    for pattern in ("*.md", "docs/**/*.md", "benchmarks/*.md", "examples/**/*.md")
    for path in sorted(ROOT.glob(pattern))
]
BLOCK = re.compile(r"^ *```(console|bash)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
# This excludes the archive format's labels, such as `heroctl archive v1 mac`.
INLINE = re.compile(r"`((?:sudo )?(?:heroctl(?! \w+ v1)|scripts/[\w-]+)(?: [^`]*)?)`")
END = set("();<>|&")
BEFORE_COMMAND = re.compile(r"[();<>|&]+|sudo|do|then|time|--|\w+=.*")


def find_shell_lines(text: str) -> Iterator[str]:
    """Yield the shell lines in a page's code blocks and its inline commands."""
    for kind, block in BLOCK.findall(text):
        lines = block.replace("\\\n", " ").splitlines()
        yield from (line.lstrip()[2:] for line in lines if line.lstrip().startswith("$ "))
        if kind == "bash":
            yield from lines
    yield from INLINE.findall(BLOCK.sub("", text))


def split_commands(line: str) -> Iterator[list[str]]:
    """Yield the arguments of each call of heroctl or a script in a shell line."""
    lexer = shlex.shlex(re.sub(r"\b2>", ">", line), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    found: list[str] | None = None
    try:
        words = [*lexer, ";"]
    except ValueError:  # The line is part of a multi-line quoted string.
        return
    for before, word in pairwise([";", *words]):
        if set(word) <= END:
            if found:
                yield found
            found = None
        elif found is not None:
            found.append(word)
        elif BEFORE_COMMAND.fullmatch(before) and re.search(r"(^|/)heroctl$|^scripts/", word):
            found = [word]


def find_usage_error(words: list[str], *, is_complete: bool = True) -> str | None:
    """Return the usage error of a call, ignoring its values, which are only examples."""
    program, *rest = words
    if not program.endswith("heroctl"):
        return None if (ROOT / program).exists() else f"there is no {program}"
    return printed_commands.find_usage_error(rest, is_complete=is_complete)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documented_commands_exist(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    mentions = INLINE.findall(text)
    errors = [
        (words, error)
        for line in find_shell_lines(text)
        for words in split_commands(line)
        if (error := find_usage_error(words, is_complete=line not in mentions))
    ]
    assert errors == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_commands_in_sample_output_and_prose_exist(page: Path) -> None:
    text = page.read_text(encoding="utf-8").replace("\\\n", "\n")
    errors = [
        (words, error)
        for words in printed_commands.find_commands(text)
        if (error := printed_commands.find_usage_error(words, is_prose=True, is_complete=False))
    ]
    assert errors == []


def fails_in_zsh(line: str) -> bool:
    """An interactive zsh passes comments as arguments, and refuses a pattern without a match."""
    unquoted = re.sub(r"""'[^']*'|"[^"]*"|\$\?""", "''", line)
    return bool(re.search(r"(^|\s)#|\?|\w\[|jobs -p|mkdir --", unquoted))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documented_commands_can_be_pasted_into_zsh(page: Path) -> None:
    assert list(filter(fails_in_zsh, find_shell_lines(page.read_text(encoding="utf-8")))) == []


def test_top_of_scripts_has_only_a_few_documented_commands() -> None:
    commands = [path for path in (ROOT / "scripts").glob("[!.]*") if path.is_file()]
    mentions = INLINE.findall((ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8"))
    documented = {ROOT / mention.removeprefix("sudo ").split()[0] for mention in mentions}
    assert len(commands) <= 12
    assert [path.name for path in commands if not os.access(path, os.X_OK)] == []
    assert [path.name for path in commands if path not in documented] == []


def test_the_pages_have_commands() -> None:
    """A low count would mean that the patterns miss most commands."""
    lines = [line for page in PAGES for line in find_shell_lines(page.read_text(encoding="utf-8"))]
    assert sum(len([*split_commands(line)]) for line in lines) > 300


@pytest.mark.parametrize(
    "line", ["heroctl jobs list", "heroctl job lst", "a | heroctl job list --no-such", "scripts/no"]
)
def test_a_wrong_command_is_found(line: str) -> None:
    assert [find_usage_error(words) for words in split_commands(line)] != [None]
