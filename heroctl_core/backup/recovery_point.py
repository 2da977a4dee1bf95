"""To which point a restore would lead if everything burned now: one number for the command line and
the console. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from ..base.clock import is_misdated
from ..base.formatting import age
from ..catalogue.backup_records import Archive, CopyState
from ..config.model import Storage
from .restore_test_history import is_write_only

if TYPE_CHECKING:
    from .continuous.lag_summary import Outlook

_SECONDS_TOLD: Final = 120
# These name no destination, because callers without permission to list destinations see them.
_DIRECTORY: Final = "the backup directory survives the nodes"
_WRITE_ONLY: Final = "the unverified write-only destination still has the backups"


@dataclass(frozen=True, slots=True)
class RecoveryPoint:
    """The changes of the last `seconds`, None: everything. Where nothing `is_offsite` it is what a
    loss of the nodes alone would take. `at_most`: another node knows it better. `condition` is
    what must be true for that, but cannot be verified."""

    seconds: int | None
    is_offsite: bool
    at_most: bool = False
    condition: str | None = None

    @property
    def text(self) -> str:
        """In a sentence."""
        what = "everything burned" if self.is_offsite else "every node were lost"
        note = "" if self.is_offsite or self.seconds is None else " (no destination is offsite)"
        condition = f", provided that {self.condition}" if self.condition else ""
        return f"if {what} now, you would lose {self._told()}{condition}{note}"

    def _told(self) -> str:
        if self.seconds is None:
            return "everything: no destination has a backup"
        if not self.seconds:
            return "nothing"
        rounded = age(self.seconds, round_up=self.at_most)
        duration = f"{self.seconds} s" if self.seconds < _SECONDS_TOLD else rounded
        return f"at most {duration}" if self.at_most else duration

    def to_json(self) -> dict[str, Any]:
        """As the API shows it."""
        fields = {"seconds": self.seconds, "offsite": self.is_offsite, "at_most": self.at_most}
        return {**fields, "condition": self.condition, "text": self.text}


def find_conditions(storages: Iterable[Storage], archives: Sequence[Archive]) -> dict[str, str]:
    """Return, by destination, the unverified condition on which a restore from it depends."""
    conditions = {}
    for storage in storages:
        if storage.type == "local" and not storage.offsite:
            conditions[storage.name] = _DIRECTORY
        elif is_write_only(storage.name, archives):
            conditions[storage.name] = _WRITE_ONLY
    return conditions


def recovery_point_of(
    outlook: Outlook | None,
    archives: Sequence[Archive],
    destinations: Collection[str],
    offsite: Collection[str],
    now_ms: int,
    conditions: Mapping[str, str] = MappingProxyType({}),
) -> RecoveryPoint:
    """By the changes that were sent, where they are; else by the newest verified snapshot. Offsite
    destinations count, where there are any. `conditions` is the result of `find_conditions`."""
    best = None if outlook is None else outlook.best
    if outlook is not None and best is not None and best.sent_revision:
        seconds = math.ceil(best.seconds_at(outlook.now_ms))
        condition = conditions.get(best.destination)
        return RecoveryPoint(seconds, best.destination in offsite, not outlook.leads, condition)
    stored = [
        (newest_ms, name not in conditions, name)
        for name in offsite or destinations
        if (newest_ms := verified_ms(archives, [name], now_ms)) is not None
    ]
    if not stored:
        return RecoveryPoint(None, bool(offsite))
    newest_ms, _, name = max(stored)
    lost_s = max(0, now_ms - newest_ms) // 1000
    return RecoveryPoint(lost_s, bool(offsite), condition=conditions.get(name))


def verified_ms(
    archives: Iterable[Archive], destinations: Collection[str], now_ms: int
) -> int | None:
    """When the newest archive was made that has a verified copy at one of them; with none given, on
    a node. One that a wrong clock dated ahead does not count."""
    return max(
        (
            archive.created_ms
            for archive in archives
            for name, copy in archive.copies.items()
            if copy.state is CopyState.OK
            and (not destinations or name in destinations)
            and not is_misdated(archive.created_ms, now_ms)
        ),
        default=None,
    )
