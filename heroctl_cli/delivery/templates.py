"""Render a template with secrets and settings.

This is an adapter for Jinja2, whose sandbox keeps a template away from Python's internals. Values
are only ever passed in as data.
"""

from __future__ import annotations

import json
import traceback
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any, Final

import jinja2
from jinja2 import nodes
from jinja2.filters import make_attrgetter, sync_do_join
from jinja2.sandbox import ImmutableSandboxedEnvironment

from heroctl_core.base.redaction import HIDDEN
from heroctl_core.base.variables import check_prefix
from heroctl_core.errors import CommandRejected, ConfigError, HeroctlError, NotApplied, Unreachable

from .selection import Selector, SelectorIndex, StoredValue

_TEMPLATE_FILE_NAME: Final = "<template>"  # Jinja2 gives this name to a template's stack frames.
_NO_DEFAULT: Final = object()
_QUOTED_LENGTHS: Final = (40, None)  # A node's error quotes the start of a name, or all of it.

Read = Callable[[Collection[Selector]], Sequence[StoredValue]]


class _Placeholder(str):
    """The stand-in for a value that has not been read yet.

    It tolerates most operations, so that rendering continues and shows which names come next.
    """

    __slots__ = ()

    def _absorb(self, *_: object, **__: object) -> Any:
        return self

    __getattr__ = __getitem__ = __call__ = __lt__ = __le__ = __gt__ = __ge__ = _absorb
    __add__ = __radd__ = __sub__ = __rsub__ = __truediv__ = __floordiv__ = _absorb
    __rtruediv__ = __rfloordiv__ = __mod__ = __pow__ = __neg__ = __abs__ = __round__ = _absorb

    def __index__(self) -> int:
        return 1  # This serves for `int`, `float`, `range` and `%d`, and can be a divisor.


class ValueTemplate:
    """A template that discovers the values that it needs while it renders.

    Attributes:
        selectors: What the last rendering used.
        matched: Those of `selectors` that had at least one value.
    """

    def __init__(self, text: str, file: str) -> None:
        self._text = text
        self._file = file
        self.selectors: set[Selector] = set()
        self.matched: set[Selector] = set()
        self._sensitive_texts: set[str] = set()
        environment = ImmutableSandboxedEnvironment(
            undefined=jinja2.StrictUndefined,
            finalize=_format_printed_value,
            keep_trailing_newline=True,
            newline_sequence="\r\n" if "\r\n" in text else "\n",
        )
        environment.filters["tojson"] = _format_json  # Jinja2's own filter escapes for HTML.
        environment.filters.update(join=_join, _printed=_format_printed_value)
        try:
            tree = _format_concatenated(environment.parse(text))
            tree.set_environment(environment)
            self._template = environment.from_string(tree)
        except jinja2.TemplateSyntaxError as error:
            raise ConfigError(f"{file}:{error.lineno}: {error.message}") from None
        except RecursionError:
            raise ConfigError(f"{file}: nested too deeply") from None
        except (SyntaxError, ValueError) as error:  # Python refused the code that Jinja2 generated.
            raise ConfigError(f"{file}: cannot be compiled: {error.args[0]}") from None

    def render(self, read: Read) -> bytes:
        """Render with the values of a single `read`, repeating it until it has selected enough.

        The names up to the first unread one are needed. Those after it are only guesses, because
        they may depend on its value, but reading them too makes two rounds enough for most
        templates.
        """
        needed: set[Selector] = set()
        guesses = list(self.selectors)
        values: Sequence[StoredValue] = []
        while True:
            selected = needed.union(guesses)
            try:
                values = read(selected) if selected else []
            except HeroctlError as error:
                if guesses and not isinstance(error, NotApplied | Unreachable):
                    del guesses[len(guesses) // 2 :]  # A guess may be forbidden or invalid.
                    continue
                self._hide_secrets(error, values)
                raise
            used: list[Selector] = []
            content = self._render_once(selected, values, used)
            if content is not None:
                self.selectors = set(used)
                self.matched = set(SelectorIndex(used).group(values))
                return content
            first_unread = next(i for i, selector in enumerate(used) if selector not in selected)
            needed.update(used[: first_unread + 1])
            guesses = [selector for selector in used if selector not in needed]

    def _render_once(
        self, selected: set[Selector], values: Sequence[StoredValue], used: list[Selector]
    ) -> bytes | None:
        """Append each selector to `used`, and return the content unless one was not selected."""
        by_selector = SelectorIndex(selected).group(values)
        has_secrets = any(value.kind == "secret" for value in values)

        def note_name(name: str) -> str:
            # A name that was computed after reading a secret may contain any form of that secret.
            if has_secrets and name not in self._text:
                quoted = (repr(name[:length])[1:-1] for length in _QUOTED_LENGTHS)
                self._sensitive_texts.update((name, *quoted))
            return name

        def get_one(kind: str, name: str, default: object = _NO_DEFAULT) -> object:
            used.append(selector := Selector(kind, note_name(str(name))))
            if selector not in selected:
                return _Placeholder()
            if selector in by_selector:
                return _get_template_value(by_selector[selector][0])
            if default is _NO_DEFAULT:
                raise CommandRejected("not_found", f"{kind} {name} does not exist")
            return default

        def get_all(kind: str, prefix: str) -> dict[str, object]:
            prefix = check_prefix(note_name(str(prefix)))
            used.append(selector := Selector(kind, prefix, is_prefix=True))
            matching = by_selector.get(selector, ())
            return {v.name.removeprefix(prefix): _get_template_value(v) for v in matching}

        try:
            content = self._template.render(
                secret=partial(get_one, "secret"),
                setting=partial(get_one, "setting"),
                secrets=partial(get_all, "secret"),
                settings=partial(get_all, "setting"),
            ).encode()
        except Exception as error:  # noqa: BLE001 – an expression can raise any Python exception
            if selected.issuperset(used):
                raise self._explain_error(error, values) from None
            return None  # A value that has not been read may be the cause.
        return content if selected.issuperset(used) else None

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


def _format_json(value: object, indent: int | None = None) -> str:
    return json.dumps(value, ensure_ascii=False, indent=indent, sort_keys=True)


def _format_concatenated(template: nodes.Template) -> nodes.Template:
    """Make the operator `~` spell its operands as they would be printed."""
    for concatenation in list(template.find_all(nodes.Concat)):
        concatenation.nodes = [
            nodes.Filter(operand, "_printed", [], [], None, None, lineno=operand.lineno)
            for operand in concatenation.nodes
        ]
    return template


@jinja2.pass_eval_context
def _join(
    context: nodes.EvalContext, items: Iterable[Any], d: str = "", attribute: str | None = None
) -> str:
    """Join like Jinja2's filter, but spell the items as they would be printed."""
    if attribute is not None:
        items = map(make_attrgetter(context.environment, attribute), items)
    return sync_do_join(context, map(_format_printed_value, items), d)


def _format_printed_value(value: object) -> object:
    """Format booleans, null, lists and maps as JSON, exactly as `exec` passes them."""
    if value is None or isinstance(value, bool | list | tuple | dict):
        return json.dumps(value, ensure_ascii=False)
    # `value.items` is a function even if `value` has that key.
    if callable(value) and not isinstance(value, jinja2.Undefined | _Placeholder):
        raise ConfigError("this prints a function: call it, or write ['KEY'] to read a key")
    return value


def _get_template_value(value: StoredValue) -> object:
    if value.kind == "secret" and value.value is None:
        raise CommandRejected("invalid", f"{value} is not UTF-8 text")
    return value.value
