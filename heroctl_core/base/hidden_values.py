"""Text, bytes and dicts whose `repr` hides their content.

Error reporters record the `repr` of every local variable in a traceback. A function that can fail
therefore holds a secret only in these types, and rebinds an argument that is one. They work like
their base types, so they also protect the frames of other libraries. The results of their methods
are plain, and so must be every value that the public API returns.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeVar

from .redaction import HIDDEN

T = TypeVar("T")

_DEPTH_MAX: Final = 5  # No secret is nested more deeply, but a mapping may contain itself.


class HiddenText(str):
    """Secret text. `str()` returns the plain text."""

    __slots__ = ()

    def __repr__(self) -> str:
        return HIDDEN

    def __getitem__(self, index: Any) -> str:
        """Hide a prefix too, because structlog and rich show the `repr` of one for long text."""
        part = super().__getitem__(index)
        return HiddenText(part) if _is_prefix(index) else part


class HiddenBytes(bytes):
    """Secret bytes. `bytes()` returns the plain bytes."""

    __slots__ = ()

    def __repr__(self) -> str:
        return HIDDEN

    __str__ = __repr__

    def __getitem__(self, index: Any) -> Any:
        """Hide a prefix too, because structlog and rich show the `repr` of one for long data."""
        part = super().__getitem__(index)
        return HiddenBytes(part) if _is_prefix(index) else part


class _HiddenByteArray(bytearray):
    def __repr__(self) -> str:
        return HIDDEN


class HiddenDict(dict[str, Any]):
    """A dict that may contain a secret."""

    __slots__ = ()

    def __repr__(self) -> str:
        return HIDDEN

    __sentry_repr__ = __repr__  # Otherwise Sentry lists the items of any mapping.


def _is_prefix(index: object) -> bool:
    return isinstance(index, slice) and index.start is None


def hide(value: T) -> T:
    """Return an equal value that is hidden, or `value` if it is not text, bytes or a mapping."""
    hidden: Any = value
    if isinstance(value, str):
        hidden = HiddenText(str.__str__(value))  # `str()` returns the name of an enum's member.
    elif isinstance(value, bytes):
        hidden = HiddenBytes(value)
    elif isinstance(value, bytearray):
        hidden = _HiddenByteArray(value)
    elif isinstance(value, Mapping):
        hidden = HiddenDict(value)
    return hidden  # type: ignore[no-any-return]


def hide_settings(value: Any, depth: int = 0) -> Any:
    """Copy unvalidated settings, hiding each mapping, and each URL except that of a bucket."""
    if depth > _DEPTH_MAX:
        return value
    if isinstance(value, Mapping):
        return HiddenDict({key: hide_settings(item, depth + 1) for key, item in value.items()})
    if type(value) in (list, tuple):
        return type(value)(hide_settings(item, depth + 1) for item in value)
    if isinstance(value, str) and "://" in value:
        return value if value.startswith("s3://") and "@" not in value else hide(value)
    return value


def get_plain_type(value: object) -> type:
    """Return the type that an error message should name for a value that may be hidden."""
    is_hidden = isinstance(value, HiddenText | HiddenBytes | _HiddenByteArray | HiddenDict)
    return type(value).__mro__[1] if is_hidden else type(value)
