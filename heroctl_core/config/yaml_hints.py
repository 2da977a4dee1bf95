"""What to do about a text that is no YAML. The parser says which of its rules was broken, and where
it noticed that; here are words that say what to do. Pure.
"""

from __future__ import annotations

import re
from typing import Final

from ..base.formatting import type_of
from ..base.json_text import Place
from ..base.text import Unreadable, called, place

LINE_BREAK: Final = re.compile("\r\n|[\n\r\x85\u2028\u2029]")
_ASSIGNMENT: Final = re.compile(r"^(?:export +)?[A-Za-z_][\w.-]* *=")
_NOT_YAML: Final = "KEY=VALUE, as in a .env, INI or TOML file; write YAML (key: value) or JSON"
_FOREIGN: Final = (  # what is in a line that no YAML has
    (re.compile(r"^(<{7}|={7}|>{7})"), "a merge conflict that was not settled"),
    (re.compile(r"^ *```"), "a fence of Markdown around the text: remove it"),
    (re.compile(r"\{\{|\{%"), "a template, which must be filled in first"),
    (re.compile(r"^ *<[!?/a-zA-Z]"), "HTML or XML, where YAML belongs"),
    (_ASSIGNMENT, _NOT_YAML),
)
# Behind a colon or before a key, as text copied from a web page has it; or the colon itself.
_OTHER_SPACE: Final = re.compile(r"(?:^ *|(?<=:) *|(?<=\w)(?=\uff1a))([^\S \t\r]|\uff1a)")


def mistake(text: str, told: str, at: Place, begin: Place | None) -> Unreadable:
    """The mistake that a parser noticed `at` a place, in what began at `begin`."""
    lines = LINE_BREAK.split(text)
    begin = begin or at
    line, first = (lines[number - 1] if number <= len(lines) else "" for number, _ in (at, begin))
    if found := _foreign(begin[0], first) or _foreign(at[0], line):
        return found
    if "flow " in told and not "".join([line[at[1] - 1 :], *lines[at[0] :]]).strip():
        return Unreadable("the text ends here, within brackets", *place(text.rstrip()))
    if "flow " in told:
        return _in_brackets(first, line, at, begin)
    before, here = line[: at[1] - 1], line[at[1] - 1 :][:1]
    for words, what, is_begin in _RULES:
        if words in told:
            where = begin if is_begin else at
            character = lines[where[0] - 1][where[1] - 1 :][:1]
            return Unreadable(what.format(character), *where)
    if here == "\t" or "tab" in told:
        return Unreadable("a tab, where YAML takes spaces only", *at)
    if "cannot start" in told:
        return Unreadable(f"a value that begins with {here} needs quotes", *at)
    if "mapping values" in told:
        above = _foreign(at[0] - 1, lines[at[0] - 2]) if at[0] > 1 else None
        return above or Unreadable(_second_colon(before), *at)
    if before.strip():
        what = "there is more behind a value that ended here: put all of it into quotes"
    else:
        what = "this line does not go with those above it: look at how far each is indented"
    return Unreadable(what, *at)


def describe_non_mapping(value: object) -> str:
    """Say what a document is that should have been a mapping, without quoting it."""
    if isinstance(value, str) and _ASSIGNMENT.match(value):
        return f"it has {_NOT_YAML}"
    return f"it is {type_of(value)}"


# What the parser says, what we say, and whether that is told where the thing began.
_RULES: Final = (
    ("Unicode", "an escape is half a character: write the character itself", True),
    ("escape", "a backslash in double quotes is written twice; or use single quotes", True),
    ("a quoted scalar", "this quote is never closed", True),
    ("double-quoted scalar", "this quote is never closed", True),
    ("alias", "a value that begins with {} needs quotes", True),
    ("anchor", "a value that begins with {} needs quotes", True),
    ("block scalar", "behind {} the text begins in a line of its own", True),
    ("expected ':'", "a line without a colon and a space behind its key", True),
    ("<document start>", "another document begins with a line ---", False),
    (
        "entries are not allowed",
        "a list begins in a line of its own; a mere text needs quotes",
        False,
    ),
    ("keys are not allowed", "a value that begins with {} needs quotes", False),
)


def _foreign(number: int, line: str) -> Unreadable | None:
    """What does not belong into this line at all."""
    for pattern, what in _FOREIGN:
        if found := pattern.search(line):
            return Unreadable(what, number, found.start() + 1)
    if found := _OTHER_SPACE.search(line):
        what = f"{called(found[1])}, where a plain colon or space belongs"
        return Unreadable(what, number, found.start(1) + 1)
    return None


def _in_brackets(first: str, line: str, at: Place, begin: Place) -> Unreadable:
    """Between [ and ], or { and }."""
    indents = [len(each) - len(each.lstrip()) for each in (first, line)]
    if at[0] > begin[0] and indents[1] <= indents[0] and line.lstrip()[:1] not in ("]", "}"):
        return Unreadable(f"this {first[begin[1] - 1 :][:1]} is never closed", *begin)
    what = "a comma is missing before this, or a value with one of [ ] { } , : in it needs quotes"
    return Unreadable(what, *at)


def _second_colon(before: str) -> str:
    if before.startswith("---"):
        return "--- stands in a line of its own"
    if re.search(r":\s", before):
        return "a value with a colon and a space in it needs quotes"
    return "this line is indented further than the one above, which has its value already"
