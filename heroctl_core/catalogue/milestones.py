"""The revisions of the last restore and of the confirmed upgrade, which any caller may read."""

from __future__ import annotations

from ..base.codec import unpack
from ..state.rows import BACKUPS
from .reads import Consistency, StateReader


def read_milestone(reader: StateReader, name: str, consistency: Consistency) -> int:
    """Return the revision of the backup record `RESTORED` or `UPGRADED`, or 0 if it is missing."""
    row = reader.find(BACKUPS, name, consistency)
    return 0 if row is None else int(unpack(row["record"]).get("revision", row["revision"]))
