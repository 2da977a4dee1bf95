"""Apply lock commands. A lock has a row while it is held; renewals do not change that row.

The revision of the row is the fencing token. Only the leader can tell from its memory when a lease
has expired, so this module does not consider time.
"""

from __future__ import annotations

from typing import Any, Final

from .. import limits
from ..base.codec import pack, unpack
from .rows import (
    LOCKS,
    RuleViolation,
    StateRows,
    check_name,
    describe_row,
    quote_field,
    require_text,
)

LEASE_BYTES: Final = 16
TTL_MS: Final = (5_000, 120_000)


def acquire_lock(rows: StateRows, body: list[Any]) -> None:
    """Acquire a lock unless it is held. The body is [name, lease, holder, ttl_ms, note]."""
    name, lease, holder, ttl_ms, note = body
    check_name("lock", name)
    _check_lease_id_format(name, lease)
    require_text(f"lock {name}: holder", holder)
    if note != "":
        require_text(f"lock {name}: note", note)
    _check_ttl(name, ttl_ms)
    _add_lock(rows, name, {"holder": holder, "lease": lease, "note": note, "ttl_ms": ttl_ms})


def hold_lock(rows: StateRows, body: list[Any]) -> None:
    """Acquire or update the lock of a named holder. The body is that of HoldLock."""
    name, lease, holder, ttl_ms, note = body
    check_name("lock", name)
    _check_lease_id_format(name, lease)
    check_holder_and_note(name, holder, note)
    _check_ttl(name, ttl_ms)
    row = rows.get_row(LOCKS, name, None)
    options = {"note": note, "ttl_ms": ttl_ms}
    if row is None or not may_update_hold(row, holder):
        _add_lock(rows, name, {"holder": holder, "is_hold": True, "lease": lease, **options})
    elif (updated := row | options) != row:
        rows.put(LOCKS, name, pack(updated))
        rows.leases[row["lease"]] = (name, ttl_ms, False)


def release_hold(rows: StateRows, body: list[Any]) -> None:
    """Release the lock of a named holder. The body is that of ReleaseLock."""
    name, holder, expect = body
    check_name("lock", name)
    require_text(f"lock {name}: holder", holder)
    row = rows.require_row(LOCKS, name, expect)
    if not is_hold_of(row, holder):
        raise RuleViolation("not_found", describe_missing_hold(name, holder))
    _release_lock_by_lease(rows, row["lease"])


def is_hold_of(row: dict[str, Any], holder: str) -> bool:
    """Check whether `holder` acquired a lock with HoldLock. TakeLock's holder identifies no one."""
    return "is_hold" in row and row["holder"] == holder


def may_update_hold(row: dict[str, Any], holder: str) -> bool:
    """Check whether a HoldLock command of `holder` succeeds on a lock that is held."""
    return is_hold_of(row, holder) and "broken_ms" not in row


def check_holder_and_note(name: str, holder: object, note: object) -> None:
    """Reject a HoldLock command unless its holder and note are valid."""
    require_text(f"lock {name}: holder", holder)
    if note != "":
        require_text(f"lock {name}: note", note, max_bytes=limits.HOLD_NOTE_BYTES)


def _check_ttl(name: str, ttl_ms: object) -> None:
    if type(ttl_ms) is not int or not TTL_MS[0] <= ttl_ms <= TTL_MS[1]:
        allowed = " to ".join(f"{ms:_}".replace("_", " ") for ms in TTL_MS)
        raise RuleViolation(
            "invalid", f"lock {name}: ttl_ms is {quote_field(ttl_ms)}, allowed: {allowed}"
        )


def _add_lock(rows: StateRows, name: str, fields: dict[str, Any]) -> None:
    lease = fields["lease"]
    ttl_ms = fields["ttl_ms"]
    if (old := rows.get_row(LOCKS, name, None)) is not None:
        raise RuleViolation("conflict", describe_held_lock(name, old))
    if lease in rows.leases:
        raise RuleViolation(
            "conflict", f"lock {name}: this lease holds {rows.leases[lease][0]} already"
        )
    if rows.tables[LOCKS].count >= limits.LOCKS:
        raise RuleViolation("too_large", f"{limits.LOCKS} locks are already held")
    rows.put(LOCKS, name, rows.encode_row(None, fields))
    rows.leases[lease] = (name, ttl_ms, False)
    rows.lock_changes += 1


def release_locks(rows: StateRows, body: list[Any]) -> None:
    """Release the locks held by the given leases. The body is [[[name, lease], ...]].

    The command is rejected if none of the leases holds its lock, so a repeated release cannot
    affect the next holder.
    """
    (locks,) = body
    if type(locks) is not list or any(type(pair) is not list or len(pair) != 2 for pair in locks):
        raise RuleViolation("invalid", "the locks must be a list of [name, lease]")
    if len(locks) > limits.TRANSACTION_OPERATIONS:
        raise RuleViolation(
            "too_large",
            f"{len(locks)} locks at once, the limit is {limits.TRANSACTION_OPERATIONS}",
        )
    for name, lease in locks:
        check_name("lock", name)
        _check_lease_id_format(name, lease)
    held_leases = [lease for name, lease in locks if rows.leases.get(lease, ("",))[0] == name]
    if not held_leases:
        raise RuleViolation("not_found", "no lock is held by the given lease")
    for lease in dict.fromkeys(held_leases):
        _release_lock_by_lease(rows, lease)


def break_lock(rows: StateRows, body: list[Any]) -> None:
    """Block the renewal of a lock, or release it immediately. The body is that of BreakLock.

    The revision does not change, so the holder's fenced writes succeed until the lock is free.
    """
    padded: list[Any] = [*body, None]
    name, at_once, expect = padded[:3]
    check_name("lock", name)
    if type(at_once) is not bool:
        raise RuleViolation(
            "invalid", f"lock {name}: at_once is {quote_field(at_once)}, not true or false"
        )
    row = rows.require_row(LOCKS, name, expect)
    if at_once:
        _release_lock_by_lease(rows, row["lease"])
    elif "broken_ms" not in row:
        rows.put(LOCKS, name, pack(dict(sorted({**row, "broken_ms": rows.time_ms}.items()))))
        rows.leases[row["lease"]] = (name, row["ttl_ms"], True)


def _release_lock_by_lease(rows: StateRows, lease: bytes) -> None:
    name, *_ = rows.leases.pop(lease)
    rows.delete(LOCKS, name)
    rows.lock_changes += 1


def rebuild_leases(rows: StateRows) -> None:
    """Rebuild the index of leases after the rows have been loaded."""
    rows.leases = {
        row["lease"]: (name, row["ttl_ms"], "broken_ms" in row)
        for part in rows.tables[LOCKS].parts
        for name, row in ((name, unpack(data)) for name, data in part.items())
    }


def describe_held_lock(name: str, row: dict[str, Any]) -> str:
    """Return the message that says who holds a lock."""
    message = f"{describe_row(LOCKS, name)} is held by {row['holder']}"
    # The message is replicated, so it must not change for the locks in old logs.
    is_broken_hold = "is_hold" in row and "broken_ms" in row
    return f"{message}, and is broken: it is free after its TTL" if is_broken_hold else message


def describe_missing_hold(name: str, holder: str) -> str:
    """Return the message that says that a named holder does not have a lock."""
    return f"{describe_row(LOCKS, name)} is not held by {holder}"


def _check_lease_id_format(name: str, lease: object) -> None:
    if type(lease) is not bytes or len(lease) != LEASE_BYTES:
        raise RuleViolation("invalid", f"lock {name}: a lease has {LEASE_BYTES} bytes")
