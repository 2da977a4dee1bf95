"""What the command line prints: results to stdout, everything else to stderr.

`-o table|json|yaml` and HEROCTL_OUTPUT choose the form; with json also errors are JSON. Loads the
standard library and click only; YAML comes in where it is printed.
"""

from __future__ import annotations

import json
import os
import re
import sys
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final, TypeVar

import click

from heroctl_core.base.redaction import redact
from heroctl_core.errors import HeroctlError, UsageError

from . import streams
from .tables import NO_VALUE, Layout

FORMS: Final = ("table", "json", "yaml")
_CONTROLS: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
_UNCHANGED: Final = "not confirmed: nothing was changed"
F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")
_MILLISECONDS: Final = re.compile(r"(?<=T\d\d:\d\d:\d\d)\.\d{3}(?=Z)")  # for programs, not people


@dataclass(slots=True)
class Settings:
    """What holds for the whole command line; click carries it as `ctx.obj`."""

    form: str = "table"
    context: str | None = None  # a cluster's name in the configuration
    progress: str | None = None  # json: as --progress asks

    def choose(self, form: str | None) -> None:
        """Takes a form of output; UsageError for a word that is none."""
        if form is None:
            return
        if form not in FORMS:
            raise UsageError(f"output {form!r} is not known; allowed: {', '.join(FORMS)}")
        self.form = form


def asked_for(arguments: Sequence[str]) -> str | None:
    """The form that the command line or HEROCTL_OUTPUT asks for, so that a mistake in the rest
    of the command line is already told in it."""
    for option, value in pairwise(arguments):
        if option in ("-o", "--output") and value in FORMS:
            return value
    for argument in arguments:
        name, _, value = argument.partition("=")
        if name == "--output" and value in FORMS:
            return value
    return os.environ.get("HEROCTL_OUTPUT") or None


def output_option(function: F) -> F:
    """Adds `-o`, which works at every command that prints a result."""

    def choose(context: click.Context, _: click.Parameter, form: str | None) -> None:
        context.find_object(Settings).choose(form)  # type: ignore[union-attr]

    return click.option(
        "-o",
        "--output",
        type=click.Choice(FORMS),
        expose_value=False,
        is_eager=True,
        callback=choose,
        help="Form of the result (HEROCTL_OUTPUT).",
    )(function)


def emit(value: Any, *, text: Callable[[], None] | None = None) -> None:
    """Prints the result of a command: JSON or YAML of `value`, or what `text` prints."""
    form = settings().form
    if form == "json":
        line(json.dumps(value, ensure_ascii=False, indent=2))
    elif form == "yaml" or text is None:
        from heroctl_core.config.yaml_text import dump

        click.echo(dump(value), nl=False)  # YAML quotes what a terminal would obey
    else:
        text()


def emit_one(value: Any, *, text: Callable[[Any], str]) -> None:
    """Prints one of many results as it comes: a line, one line of JSON, or a YAML document. Ends
    the command when nobody reads them any more."""
    form = settings().form
    if form == "json":
        line(json.dumps(value, ensure_ascii=False))
    elif form == "yaml":
        from heroctl_core.config.yaml_text import dump

        click.echo("---\n" + dump(value), nl=False)
    else:
        line(text(value))
    if not streams.has_reader():
        click.get_current_context().exit()


def emit_pages(
    pages: Iterable[Sequence[Any]],
    columns: Sequence[str],
    row: Callable[[Any], Sequence[object]],
    *,
    none: str,
) -> None:
    """Prints a list whose pages come one by one as `emit` prints a whole one, each page at once:
    `row` gives the cells of an item for the table. Takes no more pages when nobody reads them.
    """
    form = settings().form
    layout = Layout(columns, _terminal_width())
    is_begun = False
    for page in filter(None, pages):
        if form == "json":
            text = json.dumps(page, ensure_ascii=False, indent=2)
            line(("," if is_begun else "[") + text[1:-2], nl=False)
        elif form == "yaml":
            emit(page)
        else:
            click.echo("\n".join(layout.lines([[*map(cell, row(item))] for item in page])))
        is_begun = True
        if not streams.has_reader():
            return
    if is_begun and form == "json":
        line("\n]")
    elif not is_begun:
        emit([], text=lambda: say(none))


def table(columns: Sequence[str], rows: Sequence[Sequence[object]], *, none: str = "") -> None:
    """Prints a plain table: fits a terminal, and in a pipe no cell is ever cut. Without rows it
    says `none` on stderr: what there is not, and which command makes it."""
    if none and not rows:
        say(none)
        return
    cells = [columns, *([cell(value) for value in row] for row in rows)]
    click.echo("\n".join(table_lines(cells, _terminal_width())))


def _terminal_width() -> int | None:
    import shutil  # loads every way to compress

    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def cell(value: object) -> str:
    """A value as one cell: lists joined, maps as key=value, nothing as a dash."""
    if value is None or value in ("", [], {}):
        return NO_VALUE
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, dict):
        value = ",".join(f"{key}={item}" for key, item in value.items())
    elif isinstance(value, list | tuple):
        value = ",".join(str(item) for item in value)
    text = _MILLISECONDS.sub("", in_one_line(str(value)))
    return text.replace("\t", "\\t")


def line(text: str = "", *, err: bool = False, nl: bool = True) -> None:
    """Prints text that may hold words of others: what would move the cursor, change colours or the
    direction of reading is shown as JSON would write it, in JSON too."""
    click.echo(visible(text), err=err, nl=nl)


def visible(text: str) -> str:
    """The text without characters that a terminal obeys."""
    if text.replace("\n", "").replace("\t", "").isprintable():  # a megabyte of JSON, too
        return text
    return "".join(
        json.dumps(c)[1:-1] if c not in "\n\t" and unicodedata.category(c) in _CONTROLS else c
        for c in text
    )


def in_one_line(text: str) -> str:
    """The same in one line, so that nothing in it can pretend to be another."""
    return visible(text).replace("\n", "\\n")


def say(message: str) -> None:
    """Progress or a remark, on stderr."""
    line(message, err=True)


def warn_of_problem(document: Mapping[str, Any]) -> None:
    """Print a warning if the node could not show the document completely."""
    if problem := document.get("meta", {}).get("problem"):
        warn(f"{document['kind']} {document['name']}: {problem}")


def warn(message: str) -> None:
    """A warning on stderr; as JSON when the output is JSON."""
    message = redact(message)
    if settings().form == "json":
        line(json.dumps({"type": "warning", "message": message}), err=True)
    else:
        line(f"warning: {message}", err=True)


def confirm(question: str, *, yes: bool) -> None:
    """Asks on a terminal; without one, UsageError unless `--yes` was given. HeroctlError for no."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise UsageError("needs --yes: there is no terminal to ask on")
    if not answer(lambda: click.confirm(question, err=True)):
        raise HeroctlError(_UNCHANGED)


def answer(ask: Callable[[], T]) -> T:
    """What `ask` gives. Ctrl-C and Ctrl-D leave the line of the question; the latter is a no."""
    try:
        return ask()
    except click.Abort as abort:
        line(err=True)
        if isinstance(abort.__context__, EOFError):
            raise HeroctlError(_UNCHANGED) from abort
        raise


def fail(error: HeroctlError, settings: Settings) -> int:
    """Writes an error to stderr; its exit code."""
    if settings.form == "json":
        problem = {
            "type": "error",
            "code": error.exit_code,
            "reason": error.reason,
            "message": error.message,
            "hint": error.hint,
        }
        line(json.dumps(problem, ensure_ascii=False), err=True)
    else:
        line(f"error: {error.message}", err=True)
        if error.hint:
            line(f"hint: {error.hint}", err=True)
    return error.exit_code


def settings() -> Settings:
    """Those of the command line that runs."""
    return click.get_current_context().find_object(Settings) or Settings()


def table_lines(rows: Sequence[Sequence[str]], width: int | None) -> list[str]:
    """The rows of a whole table as lines, the first of them the headings; see Layout."""
    return Layout(rows[0], width).lines(rows[1:])
