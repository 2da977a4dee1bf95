"""What can be watched: which rows belong to a prefix, who may see them, and what they look like."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import product
from typing import TYPE_CHECKING, Final, Literal, Protocol

from ... import limits
from ...base.quoting import quote
from ...errors import CommandRejected
from ...state.events import Event
from ...values.rows import Change
from ...values.value import Value
from ..access_control.authorization import Actor
from ..reads import may_list, may_list_any, may_see_table
from ..values import invalid

if TYPE_CHECKING:
    from ...state.machine import View

_SHARED_CHANGES: Final = 128
_SHARED_ROW_BYTES: Final = 16 * limits.KIB  # a larger row is decoded for each watcher

Place = tuple[str, str]  # (table, prefix of its keys); ("", "") is everything


class Watched(Protocol):
    """What can be watched: a Resource, or an ExtensionTable."""

    @property
    def noun(self) -> str: ...
    @property
    def right(self) -> str: ...
    @property
    def table(self) -> str: ...
    @property
    def collection(self) -> str: ...
    @property
    def prefix(self) -> str: ...
    @property
    def keyed_by_name(self) -> bool: ...

    def may_see(self, actor: Actor, key: str, row: bytes) -> bool: ...
    def of_bytes(self, key: str, row: bytes) -> Value: ...


class Collections:
    """All that can be watched. Any thread."""

    def __init__(self, resources: Iterable[Watched]) -> None:
        self._resources = tuple(resources)
        self._shared = lru_cache(_SHARED_CHANGES)(self.change)

    def place(self, prefix: str, actor: Actor) -> Place:
        """Where the rows of a prefix are. CommandRejected invalid for one that is none, denied for
        an actor who may see nothing there."""
        if not isinstance(prefix, str):
            raise invalid(f"watch is {quote(prefix)}, not the begin of a name")
        if prefix == "":
            if not any(may_list_any(actor, resource.right) for resource in self._resources):
                raise CommandRejected("denied", f"{actor.name} may list nothing")
            return "", ""
        collection, slash, rest = prefix.partition("/")
        for resource in self._resources:
            if slash and resource.collection == collection:
                may_list(actor, resource.right)
                if rest and not resource.keyed_by_name:
                    raise invalid(f'watch {prefix[:40]!r}: allowed: all of "{collection}/"')
                return resource.table, resource.prefix + rest
        allowed = ", ".join(
            f'"{r.collection}/"' for r in self._resources if may_see_table(actor, r.collection)
        )
        raise invalid(f'watch {prefix[:40]!r}: allowed: "", {allowed}, with the begin of a name')

    def may_see(self, event: Event, actor: Actor) -> bool:
        """Whether the actor may see the row."""
        _, table, key, row, _ = event
        return self._of(table, key).may_see(actor, key, row)

    def named(self, event: Event) -> tuple[str, str]:
        """Kind and name of the row."""
        change = self.shared_change(0, event, 0)
        return change.kind, change.name

    def change(self, epoch: int, event: Event, seen: int) -> Change:
        """The event as a watcher gets it, who has then seen everything up to revision `seen`."""
        revision, table, key, row, is_gone = event
        resource = self._of(table, key)
        value = resource.of_bytes(key, row)
        action: Literal["put", "delete"] = "delete" if is_gone else "put"
        return Change(f"{epoch}.{seen}", revision, action, resource.noun, value.name, value)

    def shared_change(self, epoch: int, event: Event, seen: int) -> Change:
        """The same, for a thousand who take it one after another and change nothing in it."""
        made = self._shared if len(event[3]) <= _SHARED_ROW_BYTES else self.change
        return made(epoch, event, seen)

    def rows(self, view: View, place: Place, actor: Actor) -> Iterator[Change]:
        """Each row of a place that the actor may see, as a `put` at the revision of the view."""
        only, prefix = place
        tables = (only,) if only else dict.fromkeys(r.table for r in self._resources)
        for table in tables:
            for key, row in view.items(table, prefix):
                event: Event = (view.revision, table, key, row, False)
                if actor.operator or self.may_see(event, actor):
                    yield self.change(view.epoch, event, view.revision)

    def sight(self, place: Place, actor: Actor) -> list[list[str]] | None:
        """What decides which rows of a place the actor sees: equal for two who see the same."""
        if actor.operator:
            return None
        table, _ = place
        rights = {r.right for r in self._resources if table in ("", r.table)}
        rules = [rule for policy in actor.policies for rule in policy.rules]
        about = {
            (action, right, rule.effect, rule.name)
            for action, right, rule in product(("list", "read"), rights, rules)
            if rule.is_about(action, right)
        }
        return [list(each) for each in sorted(about)]

    def _of(self, table: str, key: str) -> Watched:
        return next(r for r in self._resources if r.table == table and key.startswith(r.prefix))
