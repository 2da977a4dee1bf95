"""The conditions under which the effects of an extension call are committed.

A call runs on one node, against rows that may change before its command is applied. The command
therefore names what the call read, and has no effect if any of that differs. Values are compared
instead of revisions, so the result is the same as if the call had run at its place in the log,
even if a restore came in between.

If a condition fails, the node runs the call again with the same request id. Refusals and exceptions
go through the log too, because a resent attempt could otherwise commit after its caller was
refused.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from ..errors import CommandRejected
from .commands import CommitEffects
from .extensions import PREFIX
from .validation import validate_command

if TYPE_CHECKING:
    from .requests import RequestTable
    from .rows import StateRows

LONGEST_TURN_MS: Final = 3000


def digest_row(row: bytes | None) -> bytes | None:
    """Return the hash that stands for a row in a condition, or None for an absent row."""
    return None if row is None else blake2b(row, digest_size=16).digest()


def parse_effects(body: list[Any]) -> CommitEffects | None:
    """Return the command with this body, or None if a field is missing or has a wrong type."""
    if len(body) != len(CommitEffects.__match_args__):
        return None
    try:
        validate_command(CommitEffects.kind, body, "", "")
    except CommandRejected:
        return None
    return CommitEffects(*body)


def are_conditions_met(effects: CommitEffects, rows: StateRows, requests: RequestTable) -> bool:
    """Check whether the call would see now what it saw when it ran."""
    if effects.after is not None and requests.get_outcome(effects.after) is None:
        return False
    earliest_ms = requests.call_times_ms.get(effects.name, 0)
    if effects.time_ms and not earliest_ms <= effects.time_ms <= rows.time_ms:
        return False
    table = rows.tables.get(PREFIX + effects.name)
    if table is None or not table.count:
        is_absent = all(digest is None for _, digest in effects.reads)
        return is_absent and effects.fingerprint in (None, bytes(32))
    return (
        table.version <= effects.version
        and effects.fingerprint in (None, table.fingerprint.to_bytes(32))
        and all(digest_row(table.get(key)) == digest for key, digest in effects.reads)
    )


class Turns:
    """The nodes whose calls missed their conditions, which the others let go first, in log order.

    Without turns, the leader would win every race for a contended row. They are advice, and not a
    part of the replicated state. Any thread may call `find_start_ms`.
    """

    def __init__(self) -> None:
        self._waiting: dict[bytes, int] = {}  # The length of each node's turn in milliseconds.
        self._since_ms = 0  # When the first of these turns began.

    def record(self, effects: CommitEffects, now_ms: int, *, is_stale: bool) -> None:
        """Queue the node of a stale call, or end the turn of a node whose call has an outcome."""
        waiting = self._waiting.copy()
        for origin, turn_ms in self._waiting.items():  # These nodes have stopped or given up.
            if self._since_ms + turn_ms > now_ms:
                break
            self._since_ms += waiting.pop(origin)
        if next(iter(waiting), effects.origin) == effects.origin:
            self._since_ms = now_ms
        if is_stale:
            waiting[effects.origin] = min(effects.turn_ms, LONGEST_TURN_MS)
        else:
            waiting.pop(effects.origin, None)
        self._waiting = waiting

    def find_start_ms(self, origin: bytes) -> int:
        """Return the latest state time until which a node should wait, or 0 if it is its turn."""
        ahead_ms = 0
        for other, turn_ms in self._waiting.items():
            if other == origin:
                break
            ahead_ms += turn_ms
        return self._since_ms + ahead_ms if ahead_ms else 0
