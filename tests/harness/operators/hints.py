"""Read the advice in HeroCtl's output: its choices, and the steps of each. No I/O."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import click

from heroctl_cli.main import heroctl

_NEXT_CHOICE: Final = re.compile(
    r"[;,] or[,:]? | or (?=--)|[;.] (?=(?:if|to|for|otherwise|only if|after a)\b)", re.IGNORECASE
)
_START: Final = re.compile(r"(?<![\w./-])(?:(?<!the )heroctl (?=[a-z])|(?=--[a-z]))")
_WORD: Final = re.compile(r"('[^']*'|[^\s;()#]+) ?")
_ENGLISH_WORD: Final = re.compile(r"[a-z]+")
_ALERT: Final = re.compile(
    r"^(?:critical|warning): (.*) \((\w+)\)\n  what to do: (.*)(\n  acknowledged)?", re.MULTILINE
)


@dataclass(frozen=True, slots=True)
class Problem:
    """An error, a warning or an alert, as it was printed."""

    text: str
    advice: str
    alert: str | None = None
    is_acknowledged: bool = False


@dataclass(frozen=True, slots=True)
class PrintedCommand:
    """A command line, without the program's name."""

    words: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PrintedOptions:
    """Options to add to the previous command, and the one that they replace."""

    words: tuple[str, ...]
    replaced: str | None = None


@dataclass(frozen=True, slots=True)
class ManualStep:
    """A phrase that asks for something that only a person can do."""

    phrase: str


Step = PrintedCommand | PrintedOptions | ManualStep


def parse_error(stderr: str) -> Problem | None:
    """Return the error that a command printed, if any."""
    match = re.search(r"^error: (.*)(?:\nhint: (.*))?", stderr, re.MULTILINE)
    return None if match is None else Problem(match[1], match[2] or match[1])


def parse_status(stdout: str, stderr: str) -> list[Problem]:
    """Return the alerts and then the warnings in the output of `heroctl status`."""
    problems = [
        Problem(text, advice, name, bool(acknowledged))
        for text, name, advice, acknowledged in _ALERT.findall(stdout)
    ]
    warnings = re.findall(r"^warning: (.*)", stderr, re.MULTILINE)
    return problems + [Problem(text, text) for text in warnings]


def split_choices(advice: str) -> list[str]:
    """Split advice where it offers an alternative or states another condition."""
    return _NEXT_CHOICE.split(advice)


def parse_steps(choice: str, phrases: Collection[str], previous: Sequence[str] = ()) -> list[Step]:
    """Return the steps of a choice in order. Bare options refer to the `previous` command."""
    steps: list[tuple[int, Step]] = [
        (choice.index(phrase), ManualStep(phrase)) for phrase in phrases if phrase in choice
    ]
    for phrase in phrases:
        choice = choice.replace(phrase, "#" * len(phrase))
    steps += _find_commands_and_options(choice, previous)
    return [step for _, step in sorted(steps, key=lambda pair: pair[0])]


def _find_commands_and_options(text: str, previous: Sequence[str]) -> Iterator[tuple[int, Step]]:
    position = 0
    while start := _START.search(text, position):
        words, position = _read_arguments(text, start.end(), () if start[0] else previous)
        replaced = re.compile(r"instead of (--[\w-]+)").match(text, position)
        position = replaced.end() if replaced else position
        if start[0] and words:
            yield start.start(), PrintedCommand(words)
        elif words and previous:
            yield start.start(), PrintedOptions(words, replaced[1] if replaced else None)


def _read_arguments(text: str, position: int, before: Sequence[str]) -> tuple[tuple[str, ...], int]:
    """Return the arguments that start at `position`, and where the sentence continues."""
    words: list[str] = []
    while match := _WORD.match(text, position):
        word = match[1].rstrip(".,:")
        is_last = text[match.end() : match.end() + 1] in ("", ";")
        if _ENGLISH_WORD.fullmatch(word) and not _accepts([*before, *words], word, is_last=is_last):
            break
        words.append(word.strip("'"))
        position = match.end()
        if word != match[1]:
            break
    return tuple(words), position


def _accepts(words: Sequence[str], word: str, *, is_last: bool) -> bool:
    """Return whether a plain word continues a command line, according to the command's usage."""
    command: click.Command | None = heroctl
    for name in words:
        if isinstance(command, click.Group):
            command = command.get_command(click.Context(command), name)
    assert command is not None, words
    if isinstance(command, click.Group):
        return word in command.list_commands(click.Context(command))
    options = [each for each in command.params if isinstance(each, click.Option)]
    is_value = any(words[-1] in option.opts and not option.is_flag for option in options)
    takes_arguments = len(options) < len(command.params)
    return is_value or (takes_arguments and is_last and word not in ("again", "first", "instead"))
