"""The commands for distributed locks. See state/commands.py for the conventions.

Nothing is written to the log while a lock is held. The leader tracks lease renewals in memory
(raft/leases/renewals.py).
"""

from __future__ import annotations

from .commands import Command, command


@command(37, since_schema=8)
class TakeLock(Command):
    """Acquire a free lock. The resulting revision is the fencing token.

    `lease` is 16 random bytes, new for each attempt. `holder` and `note` are only for display.
    """

    name: str
    lease: bytes
    holder: str
    ttl_ms: int
    note: str = ""


@command(38, since_schema=8)
class DropLocks(Command):
    """Release the locks held by the given leases, listed as [[name, lease], ...]."""

    locks: list[list[str | bytes]]


@command(39, since_schema=8, added_fields={"expect": 10})
class BreakLock(Command):
    """Revoke a lock: it can no longer be renewed, and becomes free after its TTL.

    With `at_once` it is released immediately, although the holder may still believe that it holds
    it. `expect` is the fencing token that the lock must have, which the log omits if it is None.
    """

    name: str
    at_once: bool = False
    expect: int | None = None


@command(60, since_schema=11)
class HoldLock(Command):
    """Acquire a free lock for a named holder, or change the TTL and note of that holder's lock.

    `lease` is 16 random bytes. A change keeps the lock's own lease and its fencing token.
    """

    name: str
    lease: bytes
    holder: str
    ttl_ms: int
    note: str = ""


@command(61, since_schema=11)
class ReleaseLock(Command):
    """Release a lock that `holder` acquired with HoldLock, if its fencing token is `expect`."""

    name: str
    holder: str
    expect: int | None = None
