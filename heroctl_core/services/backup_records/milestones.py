"""The revisions of the last restore and of the confirmed upgrade, which any caller may read."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...base.codec import unpack
from ...state.rows import BACKUPS
from ..reads import Fields, StateReader
from .declarations import Record
from .record_types import Milestone

if TYPE_CHECKING:
    from ...state.view import View


def read_milestone(reader: StateReader, record: Record[Milestone]) -> int:
    """Return the revision of the record `RESTORED` or `UPGRADED`, or 0. This is linearizable."""
    return _get_revision(reader.find(BACKUPS, record.name, "linearizable"))


def find_milestone(view: View, record: Record[Milestone]) -> int:
    """Return the revision of the record `RESTORED` or `UPGRADED` in `view`, or 0."""
    row = view.get(BACKUPS, record.name)
    return _get_revision(None if row is None else unpack(row))


def _get_revision(row: Fields | None) -> int:
    """Return the revision that a record names, or else the one at which it was written."""
    return 0 if row is None else int(unpack(row["record"]).get("revision", row["revision"]))
