"""Turn YAML syntax errors into messages that say how to fix the text.

The parser reports only which of its rules was broken and where it noticed that.
"""

from __future__ import annotations

import re
from typing import Final

from ..base.formatting import describe_type
from ..base.json_text import TextPosition
from ..base.text import TextParseError, compute_position_after, describe_character

LINE_BREAK: Final = re.compile("\r\n|[\n\r\x85\u2028\u2029]")
_ASSIGNMENT: Final = re.compile(r"^(?:export +)?[A-Za-z_][\w.-]* *=")
_NOT_YAML: Final = "KEY=VALUE, as in a .env, INI or TOML file; write YAML (key: value) or JSON"
_NON_YAML_PATTERNS: Final = (  # Patterns that show that a line is not YAML at all.
    (re.compile(r"^(<{7}|={7}|>{7})"), "an unresolved merge conflict"),
    (re.compile(r"^ *```"), "a Markdown code fence: remove it"),
    (re.compile(r"\{\{|\{%"), "a template placeholder: render the template first"),
    (re.compile(r"^ *<[!?/a-zA-Z]"), "HTML or XML instead of YAML"),
    (_ASSIGNMENT, _NOT_YAML),
)
# Matches unusual whitespace after a colon or before a key, or a full-width colon. Both are common
# in text copied from a web page.
_LOOKALIKE_CHARACTER: Final = re.compile(r"(?:^ *|(?<=:) *|(?<=\w)(?=\uff1a))([^\S \t\r]|\uff1a)")


def explain_syntax_error(
    text: str, parser_message: str, at: TextPosition, begin: TextPosition | None
) -> TextParseError:
    """Build a helpful error from a YAML parser's message.

    `at` is where the parser noticed the problem, and `begin` is where the enclosing construct
    starts.
    """
    lines = LINE_BREAK.split(text)
    begin = begin or at
    line, first_line = (
        lines[number - 1] if number <= len(lines) else "" for number, _ in (at, begin)
    )
    if error := _detect_non_yaml_line(begin[0], first_line) or _detect_non_yaml_line(at[0], line):
        return error
    if "flow " in parser_message and not "".join([line[at[1] - 1 :], *lines[at[0] :]]).strip():
        return TextParseError(
            "the text ends here, inside unclosed brackets", *compute_position_after(text.rstrip())
        )
    if "flow " in parser_message:
        return _explain_bracket_error(first_line, line, at, begin)
    before = line[: at[1] - 1]
    current_char = line[at[1] - 1 :][:1]
    for phrase, message, is_begin in _RULES:
        if phrase in parser_message:
            position = begin if is_begin else at
            character = lines[position[0] - 1][position[1] - 1 :][:1]
            return TextParseError(message.format(character), *position)
    if current_char == "\t" or "tab" in parser_message:
        return TextParseError("found a tab, but YAML allows only spaces here", *at)
    if "cannot start" in parser_message:
        return TextParseError(f"a value that begins with {current_char} needs quotes", *at)
    if "mapping values" in parser_message:
        above = _detect_non_yaml_line(at[0] - 1, lines[at[0] - 2]) if at[0] > 1 else None
        return above or TextParseError(_explain_extra_colon(before), *at)
    if before.strip():
        message = "unexpected text after the end of a value: quote the whole value"
    else:
        message = "this line does not match the lines above it: check the indentation"
    return TextParseError(message, *at)


def describe_non_mapping(value: object) -> str:
    """Describe a document that should have been a mapping, without quoting it."""
    if isinstance(value, str) and _ASSIGNMENT.match(value):
        return f"it has {_NOT_YAML}"
    return f"it is {describe_type(value)}"


# Each rule holds a phrase from the parser's message, our message, and whether to report it at the
# start of the construct.
_RULES: Final = (
    ("Unicode", "an escape is a lone surrogate: write the character itself", True),
    ("escape", "invalid escape: double the backslash, or use single quotes", True),
    ("a quoted scalar", "this quote is never closed", True),
    ("double-quoted scalar", "this quote is never closed", True),
    ("alias", "a value that begins with {} needs quotes", True),
    ("anchor", "a value that begins with {} needs quotes", True),
    ("block scalar", "the text after {} must start on a new line", True),
    ("expected ':'", "the key must be followed by a colon and a space", True),
    ("<document start>", "another document must start with a --- line", False),
    (
        "entries are not allowed",
        "a list must start on a new line; if this is text, quote it",
        False,
    ),
    ("keys are not allowed", "a value that begins with {} needs quotes", False),
)


def _detect_non_yaml_line(line_number: int, line: str) -> TextParseError | None:
    """Return an error if the line contains another syntax or a look-alike character."""
    for pattern, message in _NON_YAML_PATTERNS:
        if match := pattern.search(line):
            return TextParseError(message, line_number, match.start() + 1)
    if match := _LOOKALIKE_CHARACTER.search(line):
        message = f"{describe_character(match[1])} instead of a plain colon or space"
        return TextParseError(message, line_number, match.start(1) + 1)
    return None


def _explain_bracket_error(
    opening_line: str, line: str, error_position: TextPosition, opening_position: TextPosition
) -> TextParseError:
    """Explain a syntax error inside [ ] or { }."""
    indents = [len(text) - len(text.lstrip()) for text in (opening_line, line)]
    if (
        error_position[0] > opening_position[0]
        and indents[1] <= indents[0]
        and line.lstrip()[:1] not in ("]", "}")
    ):
        return TextParseError(
            f"this {opening_line[opening_position[1] - 1 :][:1]} is never closed", *opening_position
        )
    message = (
        "a comma is missing before this, or a value with one of [ ] { } , : in it needs quotes"
    )
    return TextParseError(message, *error_position)


def _explain_extra_colon(text_before_colon: str) -> str:
    if text_before_colon.startswith("---"):
        return "--- must be on its own line"
    if re.search(r":\s", text_before_colon):
        return "a value with a colon and a space in it needs quotes"
    return "this line is indented further than the one above, which already has a value"
