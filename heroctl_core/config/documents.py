"""Texts that users write – YAML or JSON, from a file, a pipe or an editor – as values.

The one way in for documents, server.yaml and the contexts of the command line. JSON is read as
JSON, so no type depends on a comma. Must not know what the values mean.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from typing import BinaryIO, Final

from .. import limits
from ..base import json_text
from ..base.json_text import Path, Place
from ..base.redaction import is_plain_word
from ..base.text import Unreadable, decode, place
from ..errors import ConfigError
from . import yaml_text
from .secret_paths import is_secret_path
from .yaml_hints import LINE_BREAK
from .yaml_text import Document, Value, complaint, leaves

_BETWEEN: Final = re.compile(r"(?:\s|---(?=\s)|[#%][^\n]*)*")  # documents
_MARK: Final = re.compile(r"^---(?=\s)", re.MULTILINE)
_NUMBER_KEYS: Final = frozenset({"samples", "values", "step_s"})  # at the top of a document
_SECRET_DOCUMENT: Final = re.compile(r"kind\W*secret", re.IGNORECASE)
_COMMENT_AS_VALUE: Final = re.compile(r":[ \t]+#[^\s#]")  # as in `color: #fff`


def text_of(path: str | os.PathLike[str]) -> str:
    """The text of a file; ConfigError says in the system's words why there is none."""
    try:
        with open(path, "rb") as file:
            return text_from(file, name=str(path))
    except OSError as error:
        raise ConfigError(f"{path}: {(error.strerror or str(error)).lower()}") from error


def text_from(file: BinaryIO, *, name: str) -> str:
    """The rest of an open file as text; ConfigError, naming `name`, for too much or no text."""
    data = file.read(limits.TEXT_BYTES + 1)
    if len(data) > limits.TEXT_BYTES:
        raise ConfigError(f"{name} has more than {limits.TEXT_BYTES} bytes: give it in parts")
    try:
        return decode(data)
    except Unreadable as error:
        raise _refused(name, error) from error


def read_documents(text: str, *, name: str) -> list[Document]:
    """The documents of a YAML or JSON text; empty ones are left out.

    Raises ConfigError, naming `name`, line and column, when the text is neither; lesser mistakes
    are in `Document.problems`.
    """
    return _read(text, name, with_places=True)


def values_of(
    text: str, *, name: str, has_secrets: bool = False, warn: Callable[[str], None] | None = None
) -> Iterator[Value]:
    """Yield the values of all documents; a list counts as its items.

    Raises ConfigError with every mistake. The error quotes no value if `has_secrets` is set or the
    text contains a document of kind secret. `warn` receives a message for each value that is valid
    YAML but may be a mistake.
    """
    has_secrets = has_secrets or _SECRET_DOCUMENT.search(text) is not None
    has_comments = _COMMENT_AS_VALUE.search(text) is not None
    documents = _read(text, name, with_places=has_comments, has_secrets=has_secrets)
    lines = LINE_BREAK.split(text) if has_comments else []
    found = [
        problem
        for document in documents
        for problem in (*document.problems, *_other_numbers(document, has_secrets=has_secrets))
    ]
    problems = [
        complaint(name, place, _hide_secret_keys(path) if has_secrets else path, what)
        for place, path, what in sorted(found, key=lambda problem: problem[0])
    ]
    if problems:
        raise ConfigError("\n".join(problems))
    for document in documents:
        if warn is not None:
            for at, path, what in (*document.warnings, *_find_commented_values(document, lines)):
                warn(complaint(name, at, _hide_secret_keys(path) if has_secrets else path, what))
        if isinstance(document.value, list):
            yield from document.value
        else:
            yield document.value


def places_of(text: str, *, name: str) -> Iterator[Place]:
    """Where each of the values of `values_of` begins."""
    for document in read_documents(text, name=name):
        if isinstance(document.value, list):
            yield from (document.place((index,)) for index in range(len(document.value)))
        else:
            yield document.place(())


def _hide_secret_keys(path: Path) -> Path:
    """Cut `path` where its keys may be part of a secret's value."""
    for depth, part in enumerate(path):
        if part == "value":
            return path[: depth + 1]
        if isinstance(part, str) and not is_plain_word(part):
            return path[:depth]
    return path


def _find_commented_values(
    document: Document, lines: list[str]
) -> Iterator[tuple[Place, Path, str]]:
    """Report each value that begins with #, which YAML would silently replace with null."""
    for path, value in leaves(document.value) if lines else ():
        if value is None and path in document.keys:
            line, column = document.keys[path]
            rest_of_line = lines[line - 1][column - 1 :].removeprefix(str(path[-1]))
            if _COMMENT_AS_VALUE.match(rest_of_line):
                what = "# begins a comment, so the value is empty: quote it, or write null"
                yield (line, column), path, what


def _other_numbers(document: Document, *, has_secrets: bool) -> Iterator[tuple[Place, Path, str]]:
    """A complaint for each number that may be none: a release 3.10 must not become 3.1."""
    for path, value in leaves(document.value) if document.typed else ():
        typed = document.typed.get(path)
        if typed and next((part for part in path if isinstance(part, str)), "") not in _NUMBER_KEYS:
            what = f'{typed} would become {value}: write {value}, or quote this, as in "{typed}"'
            if has_secrets or is_secret_path(path):
                what = "the value would become another number: quote this"
            yield document.place(path), path, what


def _read(text: str, name: str, *, with_places: bool, has_secrets: bool = False) -> list[Document]:
    try:
        return list(_documents(text, with_places=with_places, has_secrets=has_secrets))
    except Unreadable as error:
        raise _refused(name, error) from error


def _documents(text: str, *, with_places: bool, has_secrets: bool) -> Iterator[Document]:
    end = 0
    line_starts = json_text.find_line_starts(text) if with_places else None
    while end < len(text):
        begin = _BETWEEN.match(text, end).end()  # type: ignore[union-attr]
        if json_text.is_meant(text, begin):
            value, end = json_text.load_next(text, begin)
            if with_places or _is_deeper_than(value, limits.NESTING):
                found = json_text.locate(text, begin, line_starts)
                yield Document(value, found.places, found.keys)
            else:
                yield Document(value)
            _check_what_follows(text, end)
        else:
            following = (match.start() for match in _MARK.finditer(text, begin))
            stop = next((at for at in following if json_text.is_meant(text, at + 3)), len(text))
            plain = None if with_places else yaml_text.plain_values(text[end:stop])
            if plain is None:
                padded = "\n" * text.count("\n", 0, end) + text[end:stop]
                yield from yaml_text.read(padded, has_secrets=has_secrets)
            else:
                yield from map(Document, plain)
            end = stop


def _check_what_follows(text: str, end: int) -> None:
    """Behind a JSON document comes another one, a line ---, or nothing."""
    begin = _BETWEEN.match(text, end).end()  # type: ignore[union-attr]
    if begin < len(text) and "---" not in text[end:begin] and not json_text.is_meant(text, begin):
        what = "there is more text behind the JSON; another document needs a line --- before it"
        raise Unreadable(what, *place(text[:begin]))


def _is_deeper_than(value: Value, levels: int) -> bool:
    """Return whether containers nest more than `levels` deep, without descending any further."""
    if not isinstance(value, dict | list):
        return False
    items = value.values() if isinstance(value, dict) else value
    return levels == 0 or any(_is_deeper_than(item, levels - 1) for item in items)


def _refused(name: str, error: Unreadable) -> ConfigError:
    return ConfigError(complaint(name, (error.line, error.column), (), error.what))
