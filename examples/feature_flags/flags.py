"""A replicated table that maps each feature flag to a percentage of users."""

import json
from hashlib import sha256

from heroctl_core import CallStamp, Extension, Refusal, TableView


def apply(rows: TableView, payload: bytes, stamp: CallStamp) -> dict[str, bytes | None] | Refusal:
    """Apply a call: [name, percent] sets a flag, and [name, None] deletes it."""
    name, percent = json.loads(payload)
    if percent is None:
        if rows.get(name) is None:
            return Refusal("not_found", f"there is no flag {name}")
        return {name: None}
    if type(percent) is not int or not 0 <= percent <= 100:
        return Refusal("invalid", f"flag {name}: percent must be a number from 0 to 100")
    flag = {"percent": percent, "changed_ms": stamp.time_ms}
    return {name: json.dumps(flag).encode()}


def is_on(row: bytes | None, name: str, user: str) -> bool:
    """Check whether the flag is on for a user. A higher percentage only adds users."""
    if row is None:
        return False
    bucket = int.from_bytes(sha256(f"{name}/{user}".encode()).digest()[:4]) % 100
    return bucket < int(json.loads(row)["percent"])


FLAGS = Extension("flags", apply)
