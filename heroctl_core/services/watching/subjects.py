"""Map watch prefixes to rows, check who may see them, and convert events to changes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Literal, Protocol

from ... import limits
from ...base import previous_release
from ...base.quoting import quote
from ...errors import CommandRejected
from ...state.events import Event
from ...state.extensions import PREFIX
from ...values.rows import Change, ExtensionRow
from ...values.value import RowValue
from ..access_control.authorization import Actor, collect_visibility_rules, list_read_denials
from ..reads import check_list_permission, may_list_any, may_see_table
from ..values import invalid_input

if TYPE_CHECKING:
    from ...state.view import View

_SHARED_CHANGES: Final = 1024  # Watchers with a backlog can be far apart.
SHARED_FOR_S: Final = 60.0  # Watchers rarely need an older change, so it would only take memory.
_SHARED_ROW_BYTES: Final = 16 * limits.KIB  # Larger rows are decoded for each watcher.

KeyRange = tuple[str, str]  # A table and a key prefix; ("", "") covers everything.


class WatchableResource(Protocol):
    """A resource type that can be watched: a Resource or an ExtensionTable."""

    @property
    def _noun(self) -> str: ...
    @property
    def _right(self) -> str: ...
    @property
    def _table(self) -> str: ...
    @property
    def _collection(self) -> str: ...
    @property
    def _prefix(self) -> str: ...
    @property
    def _keyed_by_name(self) -> bool: ...

    def _may_see(self, actor: Actor, key: str, row: bytes) -> bool: ...
    def _decode_row(self, key: str, row: bytes) -> RowValue: ...


class WatchableExtension:
    """What a watch needs of an extension's table. One permission covers all its rows."""

    _right = "extension"
    _prefix = ""
    _keyed_by_name = True

    def __init__(self, table: str) -> None:
        self._noun = self._table = self._collection = table

    def _may_see(self, actor: Actor, _key: str, _row: bytes) -> bool:
        return actor.may_see(self._right, self._table.removeprefix(PREFIX))

    def _decode_row(self, key: str, row: bytes) -> ExtensionRow:
        return ExtensionRow(self._table, key, row)


class WatchableCollections:
    """All resource types that can be watched. Thread-safe.

    `_list_extensions` returns the names of the extensions of all members.
    """

    def __init__(
        self,
        resources: Iterable[WatchableResource],
        _list_extensions: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self._registered = tuple(resources)
        self._list_extensions = _list_extensions
        self._cached_change = lru_cache(_SHARED_CHANGES)(self._build_change_for_cache)
        self._cache_expiry_s = 0.0

    @property
    def _resources(self) -> tuple[WatchableResource, ...]:
        tables = {PREFIX + name for name in self._list_extensions()}
        stored = sorted(tables.difference(resource._table for resource in self._registered))
        return (*self._registered, *map(WatchableExtension, stored))

    def resolve_prefix(self, prefix: str, actor: Actor) -> KeyRange:
        """Resolve a watch prefix to a table and a key prefix.

        Raises:
            Invalid: The prefix is not valid.
            Denied: The actor may see nothing under it.
        """
        if not isinstance(prefix, str):
            raise invalid_input(f"the watch prefix is {quote(prefix)}, not text")
        if prefix == "":
            if not any(may_list_any(actor, resource._right) for resource in self._resources):
                raise CommandRejected("denied", f"{actor.name} may not list any resource")
            return "", ""
        collection, slash, rest = prefix.partition("/")
        for resource in self._resources:
            if slash and resource._collection == collection:
                check_list_permission(actor, resource._right, rest)
                if rest and not resource._keyed_by_name:
                    raise invalid_input(
                        f'watch {prefix[:40]!r}: only the whole of "{collection}/" can be watched'
                    )
                return resource._table, resource._prefix + rest
        allowed = ", ".join(
            f'"{r._collection}/"' for r in self._resources if may_see_table(actor, r._collection)
        )
        raise invalid_input(
            f'watch {prefix[:40]!r}: allowed: "", {allowed}, plus an optional name prefix'
        )

    def may_see(self, event: Event, actor: Actor) -> bool:
        """Return whether the actor may see the row that an event changed."""
        _, table, key, row, _ = event
        return self._find_resource_type_of_row(table, key)._may_see(actor, key, row)

    def identify_row(self, event: Event) -> tuple[str, str]:
        """Return the resource type and the name of the row that an event changed."""
        change = self.shared_change(0, event, 0)
        return change.kind, change.name

    def change(self, epoch: int, event: Event, seen: int) -> Change:
        """Convert an event to a Change whose cursor is at revision `seen`."""
        revision, table, key, row, is_gone = event
        resource = self._find_resource_type_of_row(table, key)
        value = resource._decode_row(key, row)
        action: Literal["put", "delete"] = "delete" if is_gone else "put"
        return Change(f"{epoch}.{seen}", revision, action, resource._noun, value.name, value)

    def shared_change(self, epoch: int, event: Event, seen: int) -> Change:
        """Convert an event to a cached Change, which many watchers share and must not modify."""
        build = self._cached_change if len(event[3]) <= _SHARED_ROW_BYTES else self.change
        return build(epoch, event, seen)

    def _build_change_for_cache(self, epoch: int, event: Event, seen: int) -> Change:
        if (now_s := time.monotonic()) >= self._cache_expiry_s:
            self._cached_change.cache_clear()
            self._cache_expiry_s = now_s + SHARED_FOR_S
        return self.change(epoch, event, seen)

    def rows(self, view: View, place: KeyRange, actor: Actor) -> Iterator[Change]:
        """Yield a `put` change for each row in the key range `place` that `actor` may see.

        The rows come from `view`, a point-in-time view of the state.
        """
        only_table, prefix = place
        tables = (only_table,) if only_table else dict.fromkeys(r._table for r in self._resources)
        for table in tables:
            for key, row in view.items(table, prefix) if table in view.tables else ():
                event: Event = (view.revision, table, key, row, False)
                if actor.operator or self.may_see(event, actor):
                    yield self.change(view.epoch, event, view.revision)

    def list_visibility_rules(self, place: KeyRange, actor: Actor) -> list[list[str]] | None:
        """Return the rules that determine which rows in the key range the actor may see.

        Two actors with equal results see the same rows.
        """
        if actor.operator:
            return None
        table, _ = place
        resource_types = {r._right for r in self._resources if table in ("", r._table)}
        rules = {rule for each in resource_types for rule in collect_visibility_rules(actor, each)}
        entries = [list(rule) for rule in sorted(rules)]
        if any(list_read_denials(actor, each) for each in resource_types):
            # The previous release has this in its marks, which must equal those of this one.
            entries.append([previous_release.HIDDEN_ROWS_MARK])
        return entries

    def _find_resource_type_of_row(self, table: str, key: str) -> WatchableResource:
        found = (r for r in self._registered if r._table == table and key.startswith(r._prefix))
        return next(found, None) or WatchableExtension(table)
