"""Server-sent events (WHATWG HTML, "Server-sent events"), as watchers get them. Pure.

Each has the cursor as its id, so a browser or our client that comes back says in `Last-Event-ID`
where it was. While rows are read out there is none yet, and the id is empty.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from ... import limits
from ...errors import HeroctlError
from ...values.rows import Change
from .. import documents, wire

EVENTS_AT_ONCE: Final = 100
_SHARED_BYTES: Final = 64 * limits.KIB  # a larger event is not kept for the next watcher
STILL_HERE: Final = b":\n"  # a comment


class ChangeEvents:
    """Makes the event of a change once for all who watch it. For one thread."""

    def __init__(self) -> None:
        self._made: dict[tuple[object, ...], bytes] = {}

    def of(self, changes: Iterable[Change], mark: str) -> bytes:
        """The events of changes, for watchers whose cursors have that mark."""
        return b"".join([self._event(change, mark) for change in changes])

    def _event(self, change: Change, mark: str) -> bytes:
        key = (change.cursor, change.revision, change.kind, change.name, mark)
        told = self._made.get(key)
        if told is None:
            told = of_change(change, marked(change.cursor, mark))
            if len(self._made) >= EVENTS_AT_ONCE:
                self._made.clear()
            if len(told) <= _SHARED_BYTES:
                self._made[key] = told
        return told


def marked(cursor: str, mark: str) -> str:
    """The cursor of who keeps a copy; others have no mark."""
    return f"{cursor}.{mark}" if mark else cursor


def of_change(change: Change, cursor: str) -> bytes:
    """`put` or `delete`; the value is the document that a read would give."""
    shown: dict[str, Any] = {
        "cursor": cursor,
        "revision": change.revision,
        "action": change.action,
        "kind": change.kind,
        "name": change.name,
        "value": documents.document(change.value),
    }
    data = wire.encode_if_valid(shown)
    if data is None:
        data = wire.encode({**shown, "value": documents.make_encodable(shown["value"])})
    return _frame(change.action, data, cursor)


def rows(revision: int) -> bytes:
    """All rows follow, as they are at that revision, and then a bookmark."""
    return _event("rows", {"cursor": "", "revision": revision}, "")


def bookmark(cursor: str, mark: str, age_s: float | None) -> bytes:
    """Everything up to there has been told, by a node that may be so many seconds behind."""
    _, _, revision = cursor.partition(".")
    told = marked(cursor, mark)
    age_s = None if age_s is None else round(age_s, 3)
    return _event("bookmark", {"cursor": told, "revision": int(revision), "age_s": age_s}, told)


def end(error: HeroctlError) -> bytes:
    """The last event: why nothing more comes."""
    return _event("end", wire.problem(error), None)


def _event(name: str, body: dict[str, Any], cursor: str | None) -> bytes:
    return _frame(name, wire.encode(body), cursor)


def _frame(name: str, data: bytes, cursor: str | None) -> bytes:
    head = f"event: {name}\n" + ("" if cursor is None else f"id: {cursor}\n")
    return head.encode() + b"data: " + data + b"\n\n"
