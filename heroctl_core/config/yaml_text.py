"""YAML as plain values with their places, and back. The door of PyYAML.

Stricter than YAML on purpose. What YAML 1.1 would silently turn into something else – `NO` into
false, `1:30` into 90, `2026-01-01` into a date – is refused with "quote this"; so are duplicate
keys, anchors and tags. Must not know what the values mean. No message shows a value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final

import yaml

from .. import limits
from ..base.json_text import Path, Place
from ..base.text import Unreadable, called, place, stray_unquoted
from ..state.names import has_hidden
from .secret_paths import is_secret_path
from .yaml_hints import LINE_BREAK, mistake

_INT: Final = re.compile(r"[-+]?(0|[1-9](_?[0-9]){0,99})")  # int() refuses thousands of digits
_FLOAT: Final = re.compile(r"[-+]?([0-9]+\.[0-9]*|\.[0-9]+|[0-9]+)([eE][-+]?[0-9]+)?")
# JSON and YAML 1.2 read these as numbers, YAML 1.1 as text. A commit id like 1234e56 stays text.
_EXPONENT: Final = re.compile(r"-?[0-9](?:\.[0-9]+)?[eE][-+]?[0-9]{1,2}")
_TAG: Final = "tag:yaml.org,2002:"
_LONE_SURROGATE: Final = re.compile("[\ud800-\udfff]")  # UTF-8 cannot say it
_NO_YAML: Final = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
_SHOWN_CHARACTERS: Final = 100
_OFTEN_CHARACTERS: Final = 100
_NUMBER: Final = "another number"
_TIME_KEYS: Final = frozenset({"expires", "start", "samples"})  # at the top of a document

_BEYOND: Final = "\\U000"  # how an escape of a character beyond U+FFFF begins
_PARSER: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # libyaml's, six times as fast
_RESOLVER: Final = yaml.resolver.Resolver()
# libyaml's has characters beyond U+FFFF as escapes only, and cannot write half of one.
_QUICK_DUMPER: Final = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
_REPRESENTER: Final = yaml.representer.SafeRepresenter()
_MAP: Final = yaml.MappingStartEvent(None, None, implicit=True, flow_style=False)
_MAP_END: Final = yaml.MappingEndEvent()
_LIST: Final = yaml.SequenceStartEvent(None, None, implicit=True, flow_style=False)
_LIST_END: Final = yaml.SequenceEndEvent()
Value = None | bool | int | float | str | list["Value"] | dict[str, "Value"]

_STANDARD_TAG: Final = re.compile(r"binary|set|omap|pairs|merge|value|map|seq|python/[\w/:.]+")
_MISTYPED_BLOCK: Final = re.compile(
    r"(?:\w[\w.-]*:[^/\s]\S*(?:\s|\Z))+|(?:-\w\S*(?:\s|\Z))+|/[/*]\s.*[\]}]", re.DOTALL
)
_FOLDED_LINES: Final = (
    "these lines are read as one text: put a space after each colon or dash, "
    "begin a comment with #, or quote the text"
)
_NUMBER_AS_TEXT: Final = "YAML reads this number as text: write it without an exponent, or quote it"
_KEY_WITHOUT_COLON: Final = (
    "this is read as a key without a value: put a space after the colon, "
    "or quote a value that contains a comma"
)


@dataclass(slots=True)
class Document:
    """One document: its value, where each value and each key stands, and what was wrong.

    `problems` are (place, path, complaint); a value that has a problem is left as its text.
    `warnings` have the same form, for values that are accepted but may be a mistake.
    `typed` has the numbers that would be written otherwise than they were typed, as 3.10 and 1_000.
    """

    value: Value = None
    places: dict[Path, Place] = field(default_factory=dict)
    keys: dict[Path, Place] = field(default_factory=dict)
    problems: list[tuple[Place, Path, str]] = field(default_factory=list)
    typed: dict[Path, str] = field(default_factory=dict)
    warnings: list[tuple[Place, Path, str]] = field(default_factory=list)

    def place(self, path: Path) -> Place:
        """Where the value at `path` stands, or the nearest thing around it."""
        while path and path not in self.places:
            path = path[:-1]
        return self.places.get(path, (1, 1))


def complaint(name: str, place: Place, path: Path, what: str) -> str:
    """One line for a mistake: file:line:column: key: what is wrong."""
    key = key_of(path)
    return f"{name}:{place[0]}:{place[1]}: {key + ': ' if key else ''}{what}"


def key_of(path: Path) -> str:
    """A path as people write it: backup.storage[0].bucket."""
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}"
    return text.removeprefix(".")


def leaves(value: Value, path: Path = ()) -> Iterator[tuple[Path, Value]]:
    """Every scalar in `value` with its path."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from leaves(item, (*path, key))
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from leaves(item, (*path, index))
    else:
        yield path, value


def dump(value: Value) -> str:
    """`value` as a YAML document, keys in the order given; read() gives it back."""
    try:
        text = _dump(value, _QUICK_DUMPER)
    except UnicodeEncodeError:
        text = _dump(value, yaml.SafeDumper)
    if _BEYOND in text:
        text = _dump(value, yaml.SafeDumper)
    if has_hidden(text.replace("\n", "")):  # it escapes controls, not what turns the reading
        text = _dump(value, yaml.SafeDumper, allow_unicode=False)
    return text


def _dump(value: Value, dumper: Any, *, allow_unicode: bool = True) -> str:
    events = [yaml.StreamStartEvent(), yaml.DocumentStartEvent(explicit=False)]
    _tell(value, events.append)
    events += [yaml.DocumentEndEvent(explicit=False), yaml.StreamEndEvent()]
    text: str = yaml.emit(events, Dumper=dumper, allow_unicode=allow_unicode, width=100)
    return text


def _tell(value: Value, event: Callable[[Any], None]) -> None:
    """Calls `event` with all that a value is made of. yaml.dump, which comes to the same events by
    way of nodes, takes five times as long."""
    if isinstance(value, dict):
        event(_MAP)
        for key, item in value.items():
            event(_often_told(key))
            _tell(item, event)
        event(_MAP_END)
    elif isinstance(value, list | tuple):
        event(_LIST)
        for item in value:
            _tell(item, event)
        event(_LIST_END)
    elif isinstance(value, str):
        event((_often_told if len(value) < _OFTEN_CHARACTERS else _text_event)(value))
    else:
        event(yaml.ScalarEvent(None, None, (True, False), _REPRESENTER.represent_data(value).value))


def _text_event(text: str) -> yaml.ScalarEvent:
    """Text of several lines stands there as lines: people edit it."""
    style = "|" if "\n" in text.strip("\n") else '"' if stray_unquoted(text) else None
    event = yaml.ScalarEvent(None, None, (True, False), text, style=style)
    event.implicit = (
        _kind(event) == "str" and not _EXPONENT.fullmatch(text),
        True,
    )  # else it needs quotes
    return event


_often_told: Final = lru_cache(maxsize=4096)(_text_event)  # keys come again and again


def read(text: str, *, has_secrets: bool = False) -> Iterator[Document]:
    """The documents of a text, empty ones left out. Unreadable when it is no YAML; lesser mistakes
    are in `Document.problems`. With `has_secrets`, no problem quotes a value."""
    lines = LINE_BREAK.split(text)
    if found := _NO_YAML.search(text):
        what = f"{called(found[0])}: remove it, or write an escape in double quotes"
        raise Unreadable(what, *place(text[: found.start()]))
    try:
        events = yaml.parse(text, Loader=_PARSER)
        for event in events:
            if isinstance(event, yaml.DocumentStartEvent):
                document = Document()
                composer = _Composer(events, document, lines, has_secrets=has_secrets)
                document.value = composer.value(next(events), ())
                if document.value is not None or document.problems:
                    yield document
    except yaml.MarkedYAMLError as error:
        at = error.problem_mark or error.context_mark
        told = f"{error.context or ''}: {error.problem or ''}"
        raise mistake(text, told, _place(at), _place(error.context_mark)) from None


def plain_value(text: str) -> bool | int | None:
    """The whole number, or true or false, that a text without quotes is; None for anything else."""
    if text.lower() in ("true", "false"):
        return text.lower() == "true"
    return int(text) if _INT.fullmatch(text) else None


def _place(mark: Any) -> Any:
    return mark and (mark.line + 1, mark.column + 1)


class _Unclear(Exception):
    """Something has to be told about a text, or may have to be."""


def plain_values(text: str) -> list[Value] | None:
    """The values of the documents of a text, in a third of the time that `read` takes; None where
    `read` would have anything to tell about it, or may have."""
    if _NO_YAML.search(text):
        return None
    parser = _PARSER(text)
    found: list[Value] = []
    try:
        while not isinstance(event := parser.get_event(), yaml.StreamEndEvent):
            if isinstance(event, yaml.DocumentStartEvent):
                value = _plain_value(parser.get_event, parser.get_event(), 0)
                if value is not None:
                    found.append(value)
    except (_Unclear, yaml.MarkedYAMLError):
        return None
    return found


def _plain_value(following: Callable[[], Any], event: Any, depth: int) -> Value:
    """The value that begins with this event; _Unclear for all that is not as most people write."""
    if event.anchor is not None or event.tag is not None or depth > limits.NESTING:
        raise _Unclear
    kind = event.__class__
    if kind is yaml.ScalarEvent:
        text = event.value
        if event.style:
            if _LONE_SURROGATE.search(text):
                raise _Unclear
            return str(text)
        if event.start_mark.line != event.end_mark.line:
            raise _Unclear
        return (_often if len(text) < _OFTEN_CHARACTERS else _unquoted)(text)
    depth += 1
    if kind is yaml.SequenceStartEvent:
        items: list[Value] = []
        while (event := following()).__class__ is not yaml.SequenceEndEvent:
            items.append(_plain_value(following, event, depth))
        return items
    result: dict[str, Value] = {}
    while (event := following()).__class__ is not yaml.MappingEndEvent:
        key = _plain_value(following, event, depth)
        if not isinstance(key, str) or key in result:
            raise _Unclear
        result[key] = _plain_value(following, event := following(), depth)
        if result[key] is None and not event.value:  # The key may lack its colon.
            raise _Unclear
    return result


def _unquoted(text: str) -> Value:
    """The value of a text without quotes."""
    value, wrong = _value(yaml.ScalarEvent(None, None, (True, False), text), ())
    if wrong or (isinstance(value, int | float) and text not in _written(value)):
        raise _Unclear
    if isinstance(value, str) and _EXPONENT.fullmatch(value):
        raise _Unclear
    return value


_often: Final = lru_cache(maxsize=4096)(_unquoted)  # keys come again and again, and many values


class _Composer:
    """Makes the value of one document from a parser's events. A small text stays a small value, as
    there are no aliases, and a hostile one does not use up the stack."""

    def __init__(
        self, events: Iterator[Any], document: Document, lines: list[str], *, has_secrets: bool
    ) -> None:
        self._lines = lines
        self._has_secrets = has_secrets
        self._events = events
        self._document = document

    def value(self, event: Any, path: Path) -> Value:
        """The value that begins with this event."""
        place = _place(event.start_mark)
        self._check(event, place, path)
        self._document.places[path] = place
        if isinstance(event, yaml.ScalarEvent):
            return self._scalar(event, place, path)
        is_map = isinstance(event, yaml.MappingStartEvent)
        kind = (event.tag or "").removeprefix(_TAG)
        if kind not in ("", "!", "map" if is_map else "seq"):
            self._complain(place, path, _quote_this("", kind))
        return self._mapping(path) if is_map else self._sequence(path)

    def _check(self, event: Any, place: Place, path: Path) -> None:
        if len(path) > limits.NESTING:
            raise Unreadable(f"nested deeper than {limits.NESTING} levels", *place)
        if event.anchor is not None:
            what = "anchors and aliases are not supported: write the value out, or quote it"
            raise Unreadable(what, *place)
        if isinstance(event, yaml.ScalarEvent) and _LONE_SURROGATE.search(event.value):
            raise Unreadable("an escape is half a character: write the character itself", *place)

    def _complain(self, place: Place, path: Path, what: str) -> None:
        self._document.problems.append((place, path, what))

    def _sequence(self, path: Path) -> list[Value]:
        result: list[Value] = []
        while not isinstance(event := next(self._events), yaml.SequenceEndEvent):
            result.append(self.value(event, (*path, len(result))))
        return result

    def _mapping(self, path: Path) -> dict[str, Value]:
        result: dict[str, Value] = {}
        while not isinstance(event := next(self._events), yaml.MappingEndEvent):
            place = _place(event.start_mark)
            if not isinstance(event, yaml.ScalarEvent):
                self._complain(
                    place, path, "a key must be text; a template must be filled in first"
                )
                self._skip(event, path)
                self._skip(next(self._events), path)
                continue
            self._check(event, place, path)
            key, value_event = event.value, next(self._events)
            if self._lacks_colon(event, value_event):  # Such a key is often part of a secret.
                self._complain(place, path, _KEY_WITHOUT_COLON)
                continue
            here = (*path, key)
            if _kind(event) != "str":
                shown = "" if self._has_secrets else f" {key}"
                self._complain(place, here, f"the key{shown} is no text: quote this")
            elif wrong := _stray(event):
                self._complain(place, here, f"the key {wrong}")
            if key in result:
                line = self._document.keys[here][0]
                is_row = here in (("kind",), ("name",))  # server.yaml has neither
                more = "; --- in a line of its own begins another document" if is_row else ""
                self._complain(place, here, f"duplicate key, first in line {line}{more}")
                self._skip(value_event, path)
                continue
            self._document.keys[here] = place
            result[key] = self.value(value_event, here)
        return result

    def _lacks_colon(self, key: Any, value: Any) -> bool:
        """Detect `{a:b}` and `{a: b,c}`, which YAML reads as the keys `a:b` and `c` with null."""
        if not isinstance(value, yaml.ScalarEvent) or value.value or value.style:
            return False
        rest_of_line = self._lines[key.end_mark.line][key.end_mark.column :]
        return not rest_of_line.lstrip().startswith(":")

    def _is_folded_by_mistake(self, event: Any) -> bool:
        """Detect an indented block that was meant as a mapping, a list or JSON, but is text."""
        start = event.start_mark
        if event.style or start.line == event.end_mark.line:
            return False
        begins_line = not self._lines[start.line][: start.column].strip()
        return begins_line and _MISTYPED_BLOCK.fullmatch(event.value) is not None

    def _skip(self, event: Any, path: Path) -> None:
        """Passes over a value that has no place in the result."""
        _Composer(self._events, Document(), self._lines, has_secrets=True).value(event, path)

    def _scalar(self, event: Any, place: Place, path: Path) -> Value:
        value, wrong = _value(event, path, has_secrets=self._has_secrets)
        if wrong:
            self._complain(place, path, wrong)
        elif path and self._is_folded_by_mistake(event):
            self._complain(place, path, _FOLDED_LINES)
        elif isinstance(value, int | float) and event.value not in _written(value):
            self._document.typed[path] = event.value
        elif (
            isinstance(value, str) and _EXPONENT.fullmatch(value) and not (event.style or event.tag)
        ):
            self._document.warnings.append((place, path, _NUMBER_AS_TEXT))
        return value


def _kind(event: Any) -> str:
    """What YAML takes a scalar for: str, int, bool ..."""
    tag = event.tag
    if tag in (None, "!"):
        tag = _RESOLVER.resolve(yaml.ScalarNode, event.value, event.implicit)  # type: ignore[no-untyped-call]
    return str(tag).removeprefix(_TAG)


def _value(event: Any, path: Path, *, has_secrets: bool = False) -> tuple[Value, str | None]:
    """The value of a scalar, and what is wrong with it."""
    text, kind = event.value, _kind(event)
    if kind == "str":
        return text, _stray(event)
    if kind == "null":
        return None, None
    if kind in ("bool", "int") and (plain := plain_value(text)) is not None:
        return plain, None
    if kind == "float" and _FLOAT.fullmatch(text):
        return float(text), None
    field = next((part for part in path if isinstance(part, str)), "")
    if kind == "timestamp" and field in _TIME_KEYS:
        return text, None
    is_secret = has_secrets or is_secret_path(path)
    return text, _quote_this(text[:_SHOWN_CHARACTERS], kind, is_secret=is_secret)


def _written(value: bool | float) -> tuple[str, ...]:
    """How a number is written: by most programs, and by YAML's."""
    if isinstance(value, bool):
        return "true", "True", "TRUE", "false", "False", "FALSE"
    text = repr(value)
    return text, text if "." in text else text.replace("e", ".0e")


def _stray(event: Any) -> str | None:
    """What to do about a character that nobody meant; what stands in quotes is meant."""
    # A line feed in an unquoted value is a blank line between its lines, not a stray character.
    stray = None if event.style else stray_unquoted(event.value.replace("\n", " "))
    return None if stray is None else f"has {called(stray)} in it: quote this, or remove that"


def _quote_this(text: str, kind: str, *, is_secret: bool = False) -> str:
    """What to do about a value that YAML would twist."""
    word = "true" if text.lower() in ("yes", "on") else "false"
    readings = {"bool": word, "timestamp": "a date"} | dict.fromkeys(("int", "float"), _NUMBER)
    if kind not in readings and not is_secret and _STANDARD_TAG.fullmatch(kind):
        return f"has the tag {kind}; allowed: plain values without tags"
    if kind not in readings:  # The tag may be a password that begins with an exclamation mark.
        return "YAML reads this as a tag, and tags are not supported: quote this"
    reading = f"is ambiguous, YAML reads it as {readings[kind]}:"
    if is_secret:
        return f"the value {reading} quote this"
    way = f"write {word}, or " if kind == "bool" else ""
    return f'{text} {reading} {way}quote this, as in "{text}"'
