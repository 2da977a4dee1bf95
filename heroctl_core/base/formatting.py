"""Words that messages of the library and of the command line share."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

_TYPES: Final = {
    dict: "a map",
    list: "a list",
    str: "text",
    int: "a number",
    float: "a number",
    bool: "a boolean",
    type(None): "empty",
}
_UNITS: Final = ((86_400, "days"), (3600, "hours"), (60, "minutes"))


def counted(number: int, one: str, many: str | None = None) -> str:
    """A number with its noun: "1 row", "2 rows"; `many` for a plural without a mere s."""
    return f"{number} {one if number == 1 else many or one + 's'}"


def named(number: int, names: Sequence[str]) -> str:
    """A number with the names that it counts, where they are known: "2 (a, b)"."""
    return f"{number} ({', '.join(names)})" if names else str(number)


def rows_of(counts: Mapping[str, int]) -> str:
    """Sections with their numbers of rows: "metrics (13 rows)"."""
    return ", ".join(f"{name} ({counted(counts[name], 'row')})" for name in sorted(counts))


def type_of(value: object) -> str:
    """What a value is, in the words of who writes JSON or YAML: "a map", "text"."""
    return _TYPES.get(type(value)) or f"a {type(value).__name__}"


def did_you_mean(word: object, known: Iterable[str]) -> str:
    """A question for a message about an unknown word; empty when none of the known is near."""
    from difflib import get_close_matches  # asked for after a mistake only

    near = get_close_matches(str(word).lower(), list(known), n=1)
    return f"; did you mean {near[0]}?" if near else ""


def size(count: int) -> str:
    """A size in decimal units with one decimal: 4.2 MB."""
    amount = float(count)
    for unit in ("B", "kB", "MB"):
        if amount < 999.95:
            return f"{amount:.1f} {unit}"
        amount /= 1000
    return f"{amount:.1f} GB"


def age(seconds: int, *, round_up: bool = False) -> str:
    """How long, in the largest unit of which there are at least two. Round an upper bound up."""
    for unit_s, name in _UNITS:
        if seconds >= 2 * unit_s:
            return f"{(seconds + (unit_s - 1 if round_up else 0)) // unit_s} {name}"
    return counted(seconds, "second")


def in_command(word: str | os.PathLike[str]) -> str:
    """The word as a shell takes it: every path and name in a command that a message gives to copy.

    A path never looks like an option, and what a terminal would not show is written in numbers.
    """
    text = os.fspath(word)
    if text.startswith("-") and isinstance(word, os.PathLike):
        text = f"./{text}"
    if text.isprintable():
        return shlex.quote(text)
    shown = (chr(byte) if 0x20 <= byte < 0x7F else f"\\x{byte:02x}" for byte in os.fsencode(text))
    return "$'" + "".join("\\" + c if c in "\\'" else c for c in shown) + "'"


def as_last_argument(name: str) -> str:
    """Quote `name` as the last argument of a heroctl command, after -- if it begins with a dash."""
    return ("-- " if name.startswith("-") else "") + in_command(name)
