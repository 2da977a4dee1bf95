"""Put untrusted values into messages with bounded size, time and stack depth."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

_QUOTE_CHARACTERS: Final = 60
_PRINTED_BITS_MAX: Final = 200  # Python refuses to print very long integers.


def quote(value: object, max_characters: int = _QUOTE_CHARACTERS) -> str:
    """Return `repr(value)`, or its first `max_characters` followed by "...".

    Lists, tuples and dicts are traversed without recursion, so the result does not depend on how
    much of the stack is in use. The state machine relies on that.
    """
    text = ""
    stack = [_iter_repr_fragments(value)]
    while stack and len(text) <= max_characters:
        fragment = next(stack[-1], None)
        if fragment is None:
            stack.pop()
        elif isinstance(fragment, str):
            text += fragment
        else:
            stack.append(fragment)
    return text if len(text) <= max_characters else text[:max_characters] + "..."


def as_text(value: object) -> str:
    """Return a string unchanged, and quote any other value."""
    return value if isinstance(value, str) else quote(value)


def escape_surrogates(text: str) -> str:
    """Replace lone surrogates, which UTF-8 cannot encode, with backslash escapes."""
    return text.encode(errors="backslashreplace").decode()


def shorten(text: str, max_characters: int) -> str:
    """Return encodable text of at most `max_characters`, leaving out the middle if necessary."""
    text = escape_surrogates(text)
    if len(text) <= max_characters:
        return text
    kept = (max_characters - 3) // 2
    return f"{text[:kept]}...{text[-kept:]}"


def _iter_repr_fragments(value: Any) -> Iterator[str | Iterator[Any]]:
    """Yield the text of `repr(value)`, with a nested iterator in place of each item."""
    kind = type(value)
    if kind is dict:
        yield "{"
        for position, (key, item) in enumerate(value.items()):
            yield from (
                ", " if position else "",
                _iter_repr_fragments(key),
                ": ",
                _iter_repr_fragments(item),
            )
        yield "}"
    elif kind is list or kind is tuple:
        yield "[" if kind is list else "("
        for position, item in enumerate(value):
            yield from (", " if position else "", _iter_repr_fragments(item))
        yield "]" if kind is list else ",)" if len(value) == 1 else ")"
    elif isinstance(value, int) and value.bit_length() >= _PRINTED_BITS_MAX:
        yield f"a number of {value.bit_length()} bits"
    else:
        try:
            yield repr(value)
        except (RecursionError, ValueError):  # Another container holds a deep or huge value.
            yield f"<{kind.__name__}>"
