"""Generate the command reference from the --help texts."""

from __future__ import annotations

import re
import textwrap
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

import click

from heroctl_cli.main import heroctl
from heroctl_cli.terminal.sections import SectionedGroup

from .markdown import GENERATED_NOTE, format_names, make_anchor

CLIENT_FLAGS: Final = ("-o", "--addr", "--context")
# A command that gives one of these flags another meaning keeps its own description.
COMMON_FLAGS: Final = (*CLIENT_FLAGS, "--yes", "--prefix", "--since", "--key-file", "--progress")
# An operator reads these entries in an emergency, so they do not refer to other commands.
SELF_CONTAINED: Final = ("heroctl snapshot restore", "heroctl recover")
HEAD: Final = f"""\
# Commands
{GENERATED_NOTE}

The `--help` text of every command, by task. An option that several commands share links to its
description. See also the [exit codes](errors.md#exit-codes).

## Common options
Every command accepts `--help`. It accepts the options below if its entry lists them, where "client
options" stands for {format_names(CLIENT_FLAGS)}.
"""
_TIME: Final = re.compile(r"(start: |expires: )\S+")  # The --help examples use today's date.
_ROW: Final = re.compile(r"^  (\S+(?: \S+)*)(.*(?:\n {3,}\S.*)*)", re.MULTILINE)


class HelpRow(NamedTuple):
    """An option or a subcommand in a help text."""

    term: str
    text: str

    @property
    def flag(self) -> str:
        """The option's first spelling, without its value."""
        return self.term.split()[0].rstrip(",")


def iter_help_texts(command: click.Command, context: click.Context) -> Iterator[tuple[str, str]]:
    """Yield the full name and help text of a command and all its subcommands."""
    if (
        not isinstance(command, click.Group)
        or isinstance(command, SectionedGroup)
        or command.invoke_without_command
        or any(isinstance(parameter, click.Argument) for parameter in command.params)
    ):
        yield context.command_path, command.get_help(context)
    if not isinstance(command, click.Group):
        return
    names = command.list_commands(context)
    if isinstance(command, SectionedGroup):
        names = [name for section in command.arrange_commands(context).values() for name in section]
    for name in names:
        inner = command.get_command(context, name)
        assert inner is not None
        yield from iter_help_texts(inner, click.Context(inner, info_name=name, parent=context))


def parse_rows(text: str) -> list[HelpRow]:
    """Return the options or subcommands in a part of a help text."""
    return [HelpRow(term, " ".join(rest.split())) for term, rest in _ROW.findall(text)]


def find_common_options(texts: Iterable[str]) -> list[HelpRow]:
    """Return the most frequent description of each common flag."""
    counts = Counter(row for text in texts for row in parse_rows(text))
    most_frequent = {row.flag: row for row in sorted(counts, key=counts.__getitem__)}
    return [most_frequent[flag] for flag in COMMON_FLAGS]


def _escape(text: str) -> str:
    """Put the words that Markdown would interpret into backticks, unless they already are."""
    special = r"`[^`]*`|('[^'`]*\{\}'|[^\s`\[(]*[*<$~{][^\s`\]]*(?<![.,;)]))"
    return re.sub(special, lambda match: f"`{match[1]}`" if match[1] else match[0], text)


def _format_option(row: HelpRow) -> str:
    text = _escape(re.sub(r" \[([^\]]+)\]$", r" (\1)", row.text))
    return f"- `{row.term.replace(' RANGE', '')}`: {text}"


class HelpRenderer:
    """Render help texts in reading order, so that each option is described once."""

    def __init__(self, common: Collection[HelpRow], paths: Collection[str]) -> None:
        self._common = common
        self._paths = paths
        self._first_use: dict[HelpRow, str] = {}

    def render(self, path: str, text: str) -> str:
        """Return the section of the command `path`, whose help is `text`."""
        usage, *blocks = text.split("\n\n")
        parts = []
        arguments = usage.removeprefix(f"Usage: {path} [OPTIONS]")
        if arguments == usage:
            parts.append(f"```text\n{usage}\n```")
        elif arguments:
            parts.append(f"Arguments: `{arguments.strip()}`")
        for block in blocks:
            heading, _, body = block.partition("\n")
            if not heading.startswith(" "):
                parts.append("" if heading == "Options:" else f"**{heading}**")
                render_rows = (
                    self._render_options if body.startswith("  -") else self._render_commands
                )
                parts.append("\n".join(render_rows(path, parse_rows(body))))
            elif body:  # Only preformatted text has more than one line.
                parts.append(f"```text\n{textwrap.dedent(block)}\n```")
            else:
                parts.append(_escape(block.strip()))
        return f"## {path}\n" + "\n\n".join(filter(None, parts)) + "\n"

    def _render_commands(self, path: str, rows: Iterable[HelpRow]) -> Iterator[str]:
        """Yield a link to each subcommand, or to the first command of a group."""
        links = {}
        for row in rows:
            target = next(p for p in self._paths if f"{p} ".startswith(f"{path} {row.term} "))
            links[f"[`{row.term}`](#{make_anchor(target)})"] = _escape(row.text)
        if path == "heroctl":
            yield from (f"- {link}: {text}" for link, text in links.items())
        else:  # Their entries follow directly, and start with the same summaries.
            yield ", ".join(links)

    def _render_options(self, path: str, rows: Iterable[HelpRow]) -> Iterator[str]:
        """Yield the new options, and then one line of links to those that are described above."""
        links = []
        common = []
        for row in rows:
            if row.flag == "--help":
                continue
            if row in self._common:
                common.append(row.flag)
            elif row in self._first_use and path not in SELF_CONTAINED:
                links.append(f"[`{row.flag}`](#{make_anchor(self._first_use[row])})")
            else:
                self._first_use.setdefault(row, path)
                yield _format_option(row)
        labels = [f"`{flag}`" for flag in common]
        if set(CLIENT_FLAGS) <= set(common):
            labels = [f"`{flag}`" for flag in common if flag not in CLIENT_FLAGS]
            labels.append("client options")
        links += [f"[{label}](#common-options)" for label in labels]
        if links:
            yield f"- {', '.join(links)}"


def collect_help_texts() -> dict[str, str]:
    """Return the help text of each command, with one line for each paragraph and option."""
    top = click.Context(heroctl, info_name="heroctl", terminal_width=10_000)
    return {
        path: _TIME.sub(r"\1YYYY-MM-DDThh:mm:ssZ", text)
        for path, text in iter_help_texts(heroctl, top)
    }


def render_commands() -> str:
    """Render docs/reference/commands.md."""
    texts = collect_help_texts()
    common = find_common_options(texts.values())
    renderer = HelpRenderer(common, texts)
    sections = [renderer.render(path, text) for path, text in texts.items()]
    return "\n".join([HEAD, *map(_format_option, common), "", *sections])
