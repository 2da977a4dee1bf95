"""The rules of locks: a row while somebody holds one, which does not change until it goes.

Its revision is the fencing token. When a lease has run out only a leader can say, from its own
memory; here no time counts.
"""

from __future__ import annotations

from typing import Any, Final

from .. import limits
from ..base.codec import pack, unpack
from .rows import LOCKS, Refused, Rows, check_name, checked_text, label, quote_field

LEASE_BYTES: Final = 16
TTL_MS: Final = (5_000, 120_000)


def take_lock(rows: Rows, body: list[Any]) -> None:
    """Writes who holds a lock: [name, lease, holder, ttl_ms, note]; refused while it is held."""
    name, lease, holder, ttl_ms, note = body
    check_name("lock", name)
    _check_lease(name, lease)
    checked_text(f"lock {name}: holder", holder)
    if note != "":
        checked_text(f"lock {name}: note", note)
    if type(ttl_ms) is not int or not TTL_MS[0] <= ttl_ms <= TTL_MS[1]:
        allowed = " to ".join(f"{ms:_}".replace("_", " ") for ms in TTL_MS)
        raise Refused(
            "invalid", f"lock {name}: ttl_ms is {quote_field(ttl_ms)}, allowed: {allowed}"
        )
    if (old := rows.current(LOCKS, name, None)) is not None:
        raise Refused("conflict", held(name, old))
    if lease in rows.leases:
        raise Refused("conflict", f"lock {name}: this lease holds {rows.leases[lease][0]} already")
    if rows.tables[LOCKS].count >= limits.LOCKS:
        raise Refused("too_large", f"{limits.LOCKS} locks are held already")
    fields = {"holder": holder, "lease": lease, "note": note, "ttl_ms": ttl_ms}
    rows.put(LOCKS, name, rows.stamped(None, fields))
    rows.leases[lease] = (name, ttl_ms, False)
    rows.lock_changes += 1


def drop_locks(rows: Rows, body: list[Any]) -> None:
    """Frees the locks that are held by these leases: [[[name, lease], ...]]; refused when none is:
    a repeated drop cannot hit the next holder."""
    (locks,) = body
    if type(locks) is not list or any(type(each) is not list or len(each) != 2 for each in locks):
        raise Refused("invalid", "the locks must be a list of [name, lease]")
    if len(locks) > limits.TRANSACTION_OPERATIONS:
        raise Refused(
            "too_large",
            f"{len(locks)} locks at once, the limit is {limits.TRANSACTION_OPERATIONS}",
        )
    for name, lease in locks:
        check_name("lock", name)
        _check_lease(name, lease)
    found = [lease for name, lease in locks if rows.leases.get(lease, ("",))[0] == name]
    if not found:
        raise Refused("not_found", "no lock is held by such a lease")
    for lease in dict.fromkeys(found):
        _free(rows, lease)


def break_lock(rows: Rows, body: list[Any]) -> None:
    """Ends the renewals of a lock, or the lock itself: [name, at_once]. The revision stays, so that
    what its holder still does under the lock goes through until the lock is free."""
    name, at_once = body
    check_name("lock", name)
    if type(at_once) is not bool:
        raise Refused(
            "invalid", f"lock {name}: at_once is {quote_field(at_once)}, not true or false"
        )
    row = rows.existing(LOCKS, name, None)
    if at_once:
        _free(rows, row["lease"])
    elif "broken_ms" not in row:
        rows.put(LOCKS, name, pack(dict(sorted({**row, "broken_ms": rows.time_ms}.items()))))
        rows.leases[row["lease"]] = (name, row["ttl_ms"], True)


def _free(rows: Rows, lease: bytes) -> None:
    name, *_ = rows.leases.pop(lease)
    rows.delete(LOCKS, name)
    rows.lock_changes += 1


def rebuild_leases(rows: Rows) -> None:
    """Notes the leases of all rows, after these were loaded."""
    rows.leases = {
        row["lease"]: (name, row["ttl_ms"], "broken_ms" in row)
        for part in rows.tables[LOCKS].parts
        for name, row in ((name, unpack(data)) for name, data in part.items())
    }


def held(name: str, row: dict[str, Any]) -> str:
    """Why a lock cannot be taken, in words."""
    return f"{label(LOCKS, name)} is held by {row['holder']}"


def _check_lease(name: str, lease: object) -> None:
    if type(lease) is not bytes or len(lease) != LEASE_BYTES:
        raise Refused("invalid", f"lock {name}: a lease has {LEASE_BYTES} bytes")
