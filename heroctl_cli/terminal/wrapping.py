"""Wrap messages for a terminal without breaking the commands in them. This module does no I/O."""

from __future__ import annotations

import re
from typing import Final

_PROGRAMS: Final = (
    "heroctl|sudo|systemctl|journalctl|env|export|unset|chmod|chown|mkdir|mv|rm|cp|openssl|pip|"
    "docker|podman|kubectl|aws|ulimit|loginctl|sysctl|nginx|cd|timedatectl|ss"
)
# An apostrophe within a word, as in "the node's key", does not start a quotation.
_WORD: Final = r"""(?:(?<!\w)(?:'[^']*'|"[^"]*")+|[^ ])+"""
# Messages do not mark where a command ends, so the rest of its clause stays with it.
_COMMAND: Final = rf"[(`]?(?:{_PROGRAMS}|[A-Z_]+=\S*)(?:(?<![,;:])(?<!\w\.) (?!\(){_WORD})+"
_OPTIONS: Final = rf"(?:--[\w-]+ (?:[\w-]+ (?=--))?)+{_WORD}"
_UNBREAKABLE: Final = rf"( *)({_COMMAND}|{_OPTIONS}|{_WORD})"
_HANGING_INDENT: Final = 2
_ANSWER_WIDTH: Final = len(" [y/N]: y")


def wrap_message(text: str, width: int | None, label: str = "") -> str:
    """Return `label` and `text` in lines of at most `width` columns; None means any width.

    Further lines are indented, by the width of `label` if there is one. A command or path that is
    too long gets a line of its own, which the terminal folds, so that it can still be copied.
    """
    if width is None or len(label + text) <= width or "\n" in text:
        return label + text
    margin = len(text) - len(text.lstrip(" "))
    indent = " " * (len(label) or margin + _HANGING_INDENT)
    lines = [label]
    for number, (space, part) in enumerate(re.findall(_UNBREAKABLE, text.rstrip(" "))):
        if number and len(lines[-1] + space + part) > width:
            lines.append(indent + part)
        else:
            lines[-1] += space + part
    return "\n".join(lines)


def wrap_question(question: str, width: int | None) -> str:
    """Put each clause of a question on its own line, unless an answer fits after all of it."""
    if width is None or len(question) + _ANSWER_WIDTH <= width:
        return question
    return "\n".join(wrap_message(clause, width) for clause in re.split(r"(?<=[:?]) ", question))
