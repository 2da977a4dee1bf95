"""The read-only mapping interface that the blocking and asyncio caches share."""

from __future__ import annotations

import inspect
from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Any, TypeVar, cast

from ..base.quoting import quote
from ..base.signatures import accepts_argument_count
from ..errors import UsageError
from ..values.rows import Setting, unwrap_setting
from ..values.value import D
from .contents import OnChange, UndecodableRow
from .follower import CacheSource, CacheUpdater

T = TypeVar("T")


def check_follow_arguments(prefix: object, on_change: object) -> None:
    """Raise UsageError unless `prefix` is text and `on_change` is None or a plain function."""
    if not isinstance(prefix, str):
        raise UsageError(f"prefix is {quote(prefix)}, not text")
    if on_change is not None and not callable(on_change):
        raise UsageError(f"on_change is {quote(on_change)}, not a function")
    if inspect.iscoroutinefunction(on_change):
        raise UsageError("on_change must not be an async function", hint="pass a plain function")
    if on_change is not None and not accepts_argument_count(on_change, 2, is_unwrapped=True):
        raise UsageError("on_change must accept two arguments: name and value")


class CachedRows(Mapping[str, T]):
    """A read-only mapping of names to cached rows.

    `items()`, `values()` and iteration each use a snapshot that later changes do not affect. Use
    `dict(copy.items())` to keep one.
    """

    _prefix = ""  # Set by `open_cache`.

    def __init__(
        self, noun: str, source: CacheSource[T], on_change: OnChange[T] | None = None
    ) -> None:
        self._noun = noun
        self._follower = CacheUpdater(noun, source, on_change)
        self._get_contents = self._follower.get_contents

    def close(self) -> None:
        """Stop updating the cache. Later reads raise UsageError. Idempotent."""
        self._follower.end(UsageError(f"this {self._noun} cache is closed"))

    def __getitem__(self, name: str) -> T:
        value = self._get_contents().rows[name]
        if type(value) is UndecodableRow:
            raise cast("UndecodableRow", value).build_error()
        return value

    def __contains__(self, name: object) -> bool:
        return name in self._get_contents().rows

    def __len__(self) -> int:
        return len(self._get_contents().rows)

    def __iter__(self) -> Iterator[str]:
        return iter(self._get_contents().rows.copy())

    def get_value(self: CachedRows[Setting], name: str, default: D) -> Any | D:
        """Return the plain value of a setting, or `default` if the cache has no such setting.

        The cache has only the settings that the caller may see. Lists and maps are read-only.

        Args:
            name: The full name of the setting.
            default: The result if it does not exist. A stored null is returned as None.

        Raises:
            UsageError: This is not a cache of settings, or `name` is outside its prefix.
            Denied: The caller has lost its permission to see the settings.
            HeroctlError: The stored value cannot be decoded.
        """
        if self._noun != "setting":
            raise UsageError(f"get_value reads settings, not {self._noun} rows", hint="use get")
        if not isinstance(name, str) or not name.startswith(self._prefix):
            raise UsageError(
                f"{quote(name)} is not a name with this cache's prefix {quote(self._prefix)}",
                hint="pass the full name, or follow a shorter prefix",
            )
        return unwrap_setting(self._get_contents().rows.get(name), default)

    def keys(self) -> KeysView[str]:
        """Return a snapshot of the names."""
        return self._get_contents().rows.copy().keys()

    def items(self) -> ItemsView[str, T]:
        """Return a snapshot of the names and their rows."""
        return self._copy_decoded_rows().items()

    def values(self) -> ValuesView[T]:
        """Return a snapshot of the rows."""
        return self._copy_decoded_rows().values()

    def _copy_decoded_rows(self) -> dict[str, T]:
        """Return all rows, or raise for one that is undecodable. Skipping it would hide it."""
        rows = self._get_contents().rows.copy()
        if UndecodableRow in map(type, rows.values()):
            first = next(row for row in rows.values() if isinstance(row, UndecodableRow))
            raise first.build_error()
        return rows

    @property
    def revision(self) -> int:
        """The revision up to which the cache contains every change."""
        return self._get_contents().revision

    @property
    def age_s(self) -> float:
        """The maximum staleness: every write older than this many seconds is in the cache.

        It is normally a few seconds, and grows while no node with a quorum is reachable.
        """
        return self._get_contents().age_s

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._noun} rows>"
