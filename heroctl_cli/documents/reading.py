"""Documents that a user writes – YAML or JSON – checked as far as the command line can.

A document has a `kind`; what else it needs is decided by the node that takes it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from heroctl_core.base.formatting import counted, did_you_mean, type_of
from heroctl_core.base.redaction import HIDDEN
from heroctl_core.client.http_client import path_of
from heroctl_core.errors import ConfigError

from ..terminal import output
from .directories import Skipped, files_of, summary

F = TypeVar("F", bound=Callable[..., Any])

# In the order in which they can be put: a token names roles and policies, an ingress route a job.
KINDS: Final = ("node", "policy", "role", "token", "job", "secret", "setting", "ingress", "metrics")
PLURALS: Final = {
    "node": "nodes",
    "policy": "policies",
    "role": "roles",
    "token": "tokens",
    "job": "jobs",
    "secret": "secrets",
    "setting": "settings",
    "ingress": "ingress routes",
    "metrics": "metric series",
    "lock": "locks",
}
_COLLECTIONS: Final = {
    "node": ("nodes",),
    "policy": ("acl", "policies"),
    "role": ("acl", "roles"),
    "token": ("acl", "tokens"),
    "job": ("jobs",),
    "secret": ("secrets",),
    "setting": ("settings",),
    "ingress": ("ingress",),
    "metrics": ("metrics",),
    "member": ("cluster", "members"),
    "task": ("tasks",),
    "lock": ("locks",),
}
_NEEDED_KEYS: Final = frozenset({"kind", "name", "series"})
LABELLED: Final = ("job", "node")
VERSIONED: Final = ("job", "secret", "setting")


@dataclass(frozen=True, slots=True)
class Document:
    """One document, and where it came from: a file, its text, and which of the documents there."""

    file: str
    kind: str
    name: str
    body: dict[str, Any]
    text: str = field(default="", repr=False)
    number: int = 0

    @property
    def place(self) -> str:
        """File and line."""
        return f"{self.file}:{_lines(self.text)[self.number]}" if self.text else self.file

    def __str__(self) -> str:
        return f"{self.place}: {self.kind} {self.name}"


@dataclass(slots=True)
class Found:
    """What was read: documents, the number of their files, and what folders have besides."""

    documents: list[Document] = field(default_factory=list)
    files: int = 0
    skipped: list[Skipped] = field(default_factory=list)

    @property
    def unread(self) -> list[str]:
        """What may have documents and was not read: whoever deletes must not take them for gone."""
        return [each.file for each in self.skipped if each.may_hold]


def source_option(*, metavar: str) -> Callable[[F], F]:
    """Adds -f, which says where the documents are, once or several times."""
    help_text = "YAML or JSON: one document, a list, or several with --- between; - is stdin."
    path = click.Path(allow_dash=True)  # for completion; what is wrong with it is told when read
    return click.option(
        "-f", "--file", "sources", required=True, multiple=True, type=path, metavar=metavar,
        help=f"{help_text} May be given again.",
    )  # fmt: skip


def collection(kind: str) -> str:
    """The API path of all resources of a kind."""
    return path_of(*_COLLECTIONS[kind])


def watched(kind: str) -> str:
    """The name under which all resources of a kind are watched."""
    return _COLLECTIONS[kind][-1]


def place(kind: str, name: str) -> str:
    """The API path of one resource."""
    return path_of(*_COLLECTIONS[kind], name)


def read(
    sources: Sequence[str],
    *,
    kind: str | None = None,
    progress: AbstractContextManager[Callable[[int], None]] | None = None,
) -> Found:
    """The documents of files, of every YAML and JSON file below folders, and of stdin (`-`). What
    was read of a folder, and what was not, is said.

    With `kind`, a document may leave its kind out and must not have another. ConfigError lists
    every mistake of every file. `progress` hears of each file how many documents it had.
    """
    found = Found()
    mistakes: list[str] = []
    with progress or nullcontext(lambda _: None) as told:
        for source in sources:
            count = len(found.documents) + len(mistakes)
            for file in _files(source, found.skipped):
                mistakes += _read_into(found, file, kind, told)
            if len(found.documents) + len(mistakes) == count:
                mistakes.append(f"{_called(source)}: no document in it")
    mistakes += _written_twice(found.documents)
    if any(source != "-" and Path(source).is_dir() for source in sources):
        output.say(summary(found.files, found.skipped))
    if mistakes:
        raise ConfigError("\n".join(mistakes))
    return found


def _read_into(found: Found, file: str, kind: str | None, told: Callable[[int], None]) -> list[str]:
    """Adds what is in a file; what is wrong with it."""
    try:
        text = _text(file)
        if text.strip():
            found.files += 1
            documents = _documents(_called(file), text, kind)
            found.documents += documents
            told(len(documents))
        else:
            found.skipped.append(Skipped(file, "empty"))
    except ConfigError as error:
        return [error.message]
    return []


def _written_twice(documents: Sequence[Document]) -> Iterator[str]:
    """A complaint for each row that two documents write: whichever came last would win."""
    seen: dict[tuple[str, str], Document] = {}
    for document in documents:
        first = seen.setdefault((document.kind, document.name), document)
        if first is not document and document.kind != "metrics":
            yield f"{document} is also in {first.place}"


def read_map(sources: Sequence[str]) -> dict[str, Any]:
    """The one map in a file or in stdin (`-`); ConfigError for anything else."""
    from heroctl_core.config.documents import values_of

    found = [
        value
        for source in sources
        for value in values_of(_text(source), name=_called(source), warn=output.warn)
    ]
    if len(found) != 1 or not isinstance(found[0], dict):
        raise ConfigError(f"{', '.join(map(_called, sources))}: must be one map")
    return found[0]


def _called(source: str) -> str:
    return "stdin" if source == "-" else source


def _files(source: str, skipped: list[Skipped]) -> Iterator[str]:
    """The files that a source is; what a folder has besides goes to `skipped`."""
    top = Path(source)
    if source == "-" or not top.is_dir():
        yield source
        return
    for path in files_of(top):
        if isinstance(path, Skipped):
            skipped.append(path)
        else:
            yield str(path)


def _text(source: str) -> str:
    """The text of a file or of stdin."""
    from heroctl_core.config.documents import text_from, text_of

    if source != "-":
        return text_of(source)
    if sys.stdin.isatty():
        output.say("type the documents; Ctrl-D on a line of its own ends them")
    return text_from(sys.stdin.buffer, name=_called(source))


def _documents(name: str, text: str, wanted: str | None) -> list[Document]:
    from heroctl_core.config.documents import values_of

    found: list[Document] = []
    mistakes: dict[str, list[int]] = {}
    values = values_of(text, name=name, has_secrets=wanted == "secret", warn=output.warn)
    for number, value in enumerate(values):
        try:
            found.append(_document(value, wanted, name, text, number))
        except ValueError as error:
            mistakes.setdefault(str(error), []).append(number)
    if mistakes:
        raise ConfigError(
            "\n".join(f"{_which(name, text, where)}: {what}" for what, where in mistakes.items())
        )
    return found


def _which(name: str, text: str, numbers: list[int]) -> str:
    """The documents with one mistake: whoever gives the wrong folder has it in all of them."""
    more = f" and {counted(len(numbers) - 1, 'document')} more" if len(numbers) > 1 else ""
    return f"{name}:{_lines(text)[numbers[0]]}{more}"


@lru_cache(maxsize=8)
def _lines(text: str) -> list[int]:
    """The line of each document. Only asked for a message: it costs as much as reading them."""
    from heroctl_core.config.documents import places_of

    return [line for line, _ in places_of(text, name="")]


def _document(value: object, wanted: str | None, file: str, text: str, number: int) -> Document:
    """One checked document; ValueError says what is wrong with it."""
    if not isinstance(value, dict):
        from heroctl_core.config.yaml_hints import describe_non_mapping

        raise ValueError(f"must be a mapping with the key kind; {describe_non_mapping(value)}")
    _check_keys(value)
    kind = value.get("kind", wanted)
    if kind is None:
        raise ValueError(f"kind is missing; allowed: {', '.join(KINDS)}")
    if kind not in KINDS:
        meant = did_you_mean(kind, KINDS)
        raise ValueError(f"kind is {_quote(kind)}{meant}; allowed: {', '.join(KINDS)}")
    if wanted is not None and kind != wanted:
        raise ValueError(f"kind is {kind}; this command takes {wanted} only, apply takes all")
    key = "series" if kind == "metrics" else "name"
    name = value.get(key)
    if name is None:
        raise ValueError(f"{kind}: {key} is missing")
    if not isinstance(name, str) or not name:
        hint = ": quote this" if isinstance(name, int | float) else " that is not empty"
        raise ValueError(f"{kind}: {key} is {_quote(name)}; allowed: text{hint}")
    if kind == "secret" and " " in name and not {"value", "value_base64"} & value.keys():
        # Every later message would quote the name, which has probably swallowed the value.
        raise ValueError("secret: value is missing; check the comma or line break after the name")
    return Document(file, kind, name, {**value, "kind": kind}, text, number)


def _quote(value: object) -> str:
    """Quote a refused kind or name, unless a typo may have put a secret's value into it."""
    if isinstance(value, dict | list):
        return type_of(value)
    return HIDDEN if isinstance(value, str) and " " in value.strip() else repr(value)


def _check_keys(value: dict[str, Any]) -> None:
    """ValueError for a key that is one of ours but for its capitals: who writes Kind means kind."""
    for key in value:
        if key not in _NEEDED_KEYS and key.lower() in _NEEDED_KEYS:
            raise ValueError(f"unknown key {key}; did you mean {key.lower()}?")
