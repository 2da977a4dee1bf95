"""Every command that the pages show can be typed: it exists, and so do its options."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import click
import pytest

from heroctl_cli.main import heroctl
from heroctl_cli.terminal.output import CliSettings

ROOT = Path(__file__).parents[2]
PAGES = [
    path
    for pattern in ("*.md", "docs/**/*.md", "benchmarks/*.md", "examples/**/*.md")
    for path in sorted(ROOT.glob(pattern))
]
BLOCK = re.compile(r"^ *```(console|bash)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
# Not the names in the format of archives, as `heroctl archive v1 mac`.
INLINE = re.compile(r"`((?:sudo )?(?:heroctl(?! \w+ v1)|scripts/\w+)(?: [^`]*)?)`")
END = set("();<>|&")
IN_FRONT = re.compile(r"[();<>|&]+|sudo|do|then|time|--|\w+=.*")  # of a command, in its line


def typed(text: str) -> Iterator[str]:
    """The lines of a page that a shell gets, and the commands in its sentences."""
    for kind, block in BLOCK.findall(text):
        lines = block.replace("\\\n", " ").splitlines()
        yield from (line.lstrip()[2:] for line in lines if line.lstrip().startswith("$ "))
        if kind == "bash":
            yield from lines
    yield from INLINE.findall(BLOCK.sub("", text))


def commands(line: str) -> Iterator[list[str]]:
    """The words of each call of heroctl or of a script in the line."""
    lexer = shlex.shlex(re.sub(r"\b2>", ">", line), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    found: list[str] | None = None
    try:
        words = [*lexer, ";"]
    except ValueError:  # one line of a text in quotes
        return
    for before, word in pairwise([";", *words]):
        if set(word) <= END:
            if found:
                yield found
            found = None
        elif found is not None:
            found.append(word)
        elif IN_FRONT.fullmatch(before) and re.search(r"(^|/)heroctl$|^scripts/", word):
            found = [word]


def fault(words: list[str]) -> str | None:
    """What is wrong with a call, but for values: those are examples."""
    program, *rest = words
    if not program.endswith("heroctl"):
        return None if (ROOT / program).exists() else f"there is no {program}"
    command: click.Command = heroctl
    context = click.Context(heroctl, obj=CliSettings())
    try:
        while (
            isinstance(command, click.Group) and rest and rest[0] in command.list_commands(context)
        ):
            _, found, rest = command.resolve_command(context, rest)
            assert found is not None
            command, context = found, click.Context(found, parent=context)
        if rest and not {"-h", "--help", "--version"} & {*rest}:
            made = command.make_context("heroctl", rest, parent=context)
            if isinstance(made.command, click.Group):
                made.command.resolve_command(made, rest)
    except click.NoSuchOption as error:
        return error.format_message()
    except click.BadParameter:
        return None
    except click.UsageError as error:
        return error.format_message()
    return None


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_commands_can_be_typed(page: Path) -> None:
    """No page names a command, an option or a script that is not there."""
    lines = typed(page.read_text(encoding="utf-8"))
    calls = [words for line in lines for words in commands(line)]
    assert [(words, told) for words in calls if (told := fault(words))] == []


def test_the_pages_have_commands() -> None:
    """So many that the pattern cannot have missed most."""
    lines = [line for page in PAGES for line in typed(page.read_text(encoding="utf-8"))]
    assert sum(len([*commands(line)]) for line in lines) > 300


@pytest.mark.parametrize(
    "line", ["heroctl jobs list", "heroctl job lst", "a | heroctl job list --no-such", "scripts/no"]
)
def test_a_wrong_command_is_found(line: str) -> None:
    """The check can fail."""
    assert [fault(words) for words in commands(line)] != [None]
