"""Render a template with secrets and settings.

This is an adapter for Jinja2, whose sandbox keeps a template away from Python's internals. Values
are only ever passed in as data.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final

import jinja2
from jinja2.sandbox import ImmutableSandboxedEnvironment

from heroctl_core.errors import CommandRejected, ConfigError, HeroctlError
from heroctl_core.toolkit.text import HIDDEN
from heroctl_core.toolkit.variables import check_prefix

from .selection import Selector, StoredValue

_TEMPLATE_FILE_NAME: Final = "<template>"  # Jinja2 gives this name to a template's stack frames.
_NO_DEFAULT: Final = object()
_QUOTED_LENGTHS: Final = (40, None)  # A node's error quotes the start of a name, or all of it.


class _NotReadYet(Exception):
    """The template needs a value that the last read did not select."""


class ValueTemplate:
    """A template that discovers the values that it needs while it renders.

    Attributes:
        selectors: What the last rendering used.
    """

    def __init__(self, text: str, file: str) -> None:
        self._text, self._file = text, file
        self.selectors: set[Selector] = set()
        self._sensitive_texts: set[str] = set()
        environment = ImmutableSandboxedEnvironment(
            undefined=jinja2.StrictUndefined,
            finalize=_check_printable,
            keep_trailing_newline=True,
            newline_sequence="\r\n" if "\r\n" in text else "\n",
        )
        try:
            self._template = environment.from_string(text)
        except jinja2.TemplateSyntaxError as error:
            raise ConfigError(f"{file}:{error.lineno}: {error.message}") from None
        except RecursionError:
            raise ConfigError(f"{file}: nested too deeply") from None
        except (SyntaxError, ValueError) as error:  # Python refused the code that Jinja2 generated.
            raise ConfigError(f"{file}: cannot be compiled: {error.args[0]}") from None

    def render(self, read: Callable[[Collection[Selector]], Sequence[StoredValue]]) -> bytes:
        """Render with the values of a single `read`, repeating it until it has selected enough."""
        selected = set(self.selectors)
        values: Sequence[StoredValue] = []
        while True:
            self.selectors = set()
            try:
                values = read(selected) if selected else []
            except HeroctlError as error:
                self._hide_secrets(error, values)
                raise
            try:
                return self._render_once(selected, values)
            except _NotReadYet:
                selected |= self.selectors

    def _render_once(self, selected: set[Selector], values: Sequence[StoredValue]) -> bytes:
        def select(selector: Selector) -> dict[str, object]:
            self.selectors.add(selector)
            if selector not in selected:
                raise _NotReadYet
            matching = (value for value in values if selector.matches(value.kind, value.name))
            return {v.name.removeprefix(selector.name): _get_template_value(v) for v in matching}

        def note_name(name: str) -> str:
            # A name that was computed after reading a secret may contain any form of that secret.
            if name not in self._text and any(value.kind == "secret" for value in values):
                quoted = (repr(name[:length])[1:-1] for length in _QUOTED_LENGTHS)
                self._sensitive_texts.update((name, *quoted))
            return name

        def get_one(kind: str, name: str, default: object = _NO_DEFAULT) -> object:
            value = select(Selector(kind, note_name(str(name)))).get("", default)
            if value is _NO_DEFAULT:
                raise CommandRejected("not_found", f"{kind} {name} does not exist")
            return value

        def get_all(kind: str, prefix: str) -> dict[str, object]:
            return select(Selector(kind, check_prefix(note_name(str(prefix))), is_prefix=True))

        try:
            return self._template.render(
                secret=partial(get_one, "secret"),
                setting=partial(get_one, "setting"),
                secrets=partial(get_all, "secret"),
                settings=partial(get_all, "setting"),
            ).encode()
        except _NotReadYet:
            raise
        except Exception as error:  # noqa: BLE001 – an expression can raise any Python exception
            raise self._explain_error(error, values) from None

    def _explain_error(self, error: Exception, values: Sequence[StoredValue]) -> HeroctlError:
        """Locate an error in the template, and hide its text if that could quote a secret."""
        frames = traceback.extract_tb(error.__traceback__)
        lines = [frame.lineno for frame in frames if frame.filename == _TEMPLATE_FILE_NAME]
        location = f"{self._file}:{lines[-1]}" if lines else self._file
        if isinstance(error, HeroctlError):
            self._hide_secrets(error, values)
            error.message = f"{location}: {error.message}"
            return error
        has_secrets = any(value.kind == "secret" for value in values)
        details = (
            "the details are hidden, because they may quote a secret" if has_secrets else error
        )
        return ConfigError(f"{location}: {type(error).__name__}: {details}")

    def _hide_secrets(self, error: HeroctlError, values: Sequence[StoredValue]) -> None:
        """Remove secrets from an error, which quotes one if the template used it in a name."""
        texts = [str(value.value) for value in values if value.kind == "secret"]
        for text in sorted({*texts, *self._sensitive_texts}, key=len, reverse=True):
            if text not in self._text:
                error.message = error.message.replace(text, HIDDEN)
                error.hint = error.hint and error.hint.replace(text, HIDDEN)


def _check_printable(value: object) -> object:
    """Refuse to print a function, which is what `value.items` is even if `value` has that key."""
    if callable(value) and not isinstance(value, jinja2.Undefined):
        raise ConfigError("this prints a function: call it, or write ['KEY'] to read a key")
    return value


def _get_template_value(value: StoredValue) -> object:
    if value.kind == "secret" and value.value is None:
        raise CommandRejected("invalid", f"{value} is not UTF-8 text")
    return value.value
