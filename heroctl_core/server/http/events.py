"""Encoding of watch events as server-sent events (WHATWG HTML). This module does no I/O.

The id of each event is its cursor, so a browser or client that reconnects reports its position in
`Last-Event-ID`. During the initial sync there is no cursor yet, and the id is empty.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping
from typing import Final

from ... import limits
from ...base.portable import seconds_since_boot
from ...errors import HeroctlError
from ...responses.resources import ChangeJson
from ...services.watching.cursor_age import CursorAge
from ...services.watching.subjects import SHARED_FOR_S
from ...values.rows import Change
from .. import documents, wire

BATCH_EVENTS_MAX: Final = 100
_CACHE_BYTES_MAX: Final = 4 * limits.MIB  # Watchers with a backlog can be far apart.
_CACHED_EVENT_BYTES_MAX: Final = 64 * limits.KIB  # Larger events are not cached for other watchers.
KEEPALIVE: Final = b":\n"  # An empty comment, which clients ignore.


class ChangeEventEncoder:
    """Encodes changes as events and caches them for other watchers. It is not thread-safe."""

    def __init__(self) -> None:
        self._cache: dict[tuple[object, ...], bytes] = {}
        self._cached_bytes = 0
        self._cache_expiry_s = 0.0

    def encode_changes(self, changes: Iterable[Change], mark: str) -> bytes:
        """Return the encoded events for `changes`, with `mark` appended to each cursor."""
        return b"".join([self._encode_change_with_cache(change, mark) for change in changes])

    def _encode_change_with_cache(self, change: Change, mark: str) -> bytes:
        key = (change.cursor, change.revision, change.kind, change.name, mark)
        event = self._cache.get(key)
        if event is None:
            event = encode_change_event(change, append_cursor_mark(change.cursor, mark))
            if self._cached_bytes >= _CACHE_BYTES_MAX or time.monotonic() >= self._cache_expiry_s:
                self._cache = {}
                self._cached_bytes = 0
                self._cache_expiry_s = time.monotonic() + SHARED_FOR_S
            if len(event) <= _CACHED_EVENT_BYTES_MAX:
                self._cache[key] = event
                self._cached_bytes += len(event)
        return event


def append_cursor_mark(cursor: str, mark: str) -> str:
    """Return the watch cursor with the suffix `mark`, or unchanged if `mark` is empty.

    Only watches that feed a client's local cache use such a suffix.
    """
    return f"{cursor}.{mark}" if mark else cursor


def encode_change_event(change: Change, cursor: str) -> bytes:
    """Encode a change as a `put` or `delete` event whose value is the resource's document."""
    payload: ChangeJson = {
        "cursor": cursor,
        "revision": change.revision,
        "action": change.action,
        "kind": change.kind,
        "name": change.name,
        "value": documents.serialize_resource(change.value),
    }
    data = wire.encode_if_valid(payload)
    if data is None:
        data = wire.encode({**payload, "value": documents.make_json_encodable(payload["value"])})
    return _frame_server_sent_event(change.action, data, cursor)


def encode_rows_event(revision: int) -> bytes:
    """Encode the `rows` event, which tells a watcher that a full copy of the rows follows.

    The rows are those at `revision`. A `bookmark` event marks their end.
    """
    return _encode_event("rows", {"cursor": "", "revision": revision}, "")


class BookmarkEncoder:
    """Encodes the `bookmark` events of one stream. Create it when the response starts.

    `mark` is the suffix of a cache's cursors, or "" for another watch.
    """

    def __init__(self, mark: str, age: CursorAge) -> None:
        self.mark = mark
        self._age = age
        self._started_s = seconds_since_boot()

    def encode(self, cursor: str, *, has_backlog: bool) -> bytes:
        """Encode the event that confirms that all changes up to `cursor` were sent."""
        now_s = seconds_since_boot()
        age_s = math.inf if has_backlog else now_s - self._age.measure_as_of_s(cursor, now_s)
        marked_cursor = append_cursor_mark(cursor, self.mark)
        body: dict[str, object] = {
            "cursor": marked_cursor,
            "revision": int(cursor.partition(".")[2]),
            "age_s": round(age_s, 3) if age_s < math.inf else None,
        }
        if self.mark:
            body["elapsed_s"] = round(now_s - self._started_s, 3)
        return _encode_event("bookmark", body, marked_cursor)


def encode_end_event(error: HeroctlError) -> bytes:
    """Encode the final `end` event, which carries the error that terminated the watch."""
    return _encode_event("end", wire.build_problem_document(error), None)


def _encode_event(name: str, body: Mapping[str, object], cursor: str | None) -> bytes:
    return _frame_server_sent_event(name, wire.encode(body), cursor)


def _frame_server_sent_event(name: str, data: bytes, cursor: str | None) -> bytes:
    head = f"event: {name}\n" + ("" if cursor is None else f"id: {cursor}\n")
    return head.encode() + b"data: " + data + b"\n\n"
