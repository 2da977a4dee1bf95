"""The recovery point (RPO): how much data would be lost if the site were lost now.

The command line and the console show the same value. This module performs no I/O.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from ...base.clock import is_future_dated
from ...base.deferred import dataclass
from ...base.formatting import format_age
from ...config.model import Storage
from ...services.backup_records.backup_records import Archive, CopyState
from .restore_test_history import is_write_only

if TYPE_CHECKING:
    from ...responses.backups import RecoveryPointJson

UNKNOWN_TEXT: Final = "unknown: this node cannot tell yet what a restore would return"
_EXACT_SECONDS_BELOW: Final = 120
# These name no destination, because callers without permission to list destinations see them.
_DIRECTORY: Final = "the backup directory survives the nodes"
_WRITE_ONLY: Final = "the unverified write-only destination still has the backups"
_SAVED_DATA: Final = "the service's own data has not changed since its last save"


@dataclass(frozen=True, slots=True)
class RecoveryPoint:
    """The amount of recent changes that a restore would lose.

    Attributes:
        seconds: The age of the oldest change that would be lost, or None if everything would be.
        is_offsite: Whether this is based on an offsite destination. If not, it covers only the loss
            of the nodes.
        at_most: Whether this is an upper bound, because only the leader knows the exact value.
        condition: An assumption that the value depends on and that cannot be verified.
        is_lowered: Whether newer backups were stored, but have been found unusable.
        enable_hint: How to turn backups on, if they are off.
    """

    seconds: int | None
    is_offsite: bool
    at_most: bool = False
    condition: str | None = None
    is_lowered: bool = False
    enable_hint: str | None = None

    @property
    def text(self) -> str:
        """The recovery point as a sentence."""
        if self.enable_hint is None:
            return self._describe_scenario()
        if self.seconds is None:
            return f"none: backups are off; {self.enable_hint}"
        return f"{self._describe_scenario()}; backups are off; {self.enable_hint}"

    def _describe_scenario(self) -> str:
        scenario = "the site were lost" if self.is_offsite else "every node were lost"
        note = "" if self.is_offsite or self.seconds is None else " (no destination is offsite)"
        condition = f", provided that {self.condition}" if self.condition else ""
        loss = self._describe_data_loss()
        cause = ", because newer backups are unusable" if self.is_lowered and self.seconds else ""
        return f"if {scenario} now, you would lose {loss}{cause}{condition}{note}"

    def _describe_data_loss(self) -> str:
        if self.seconds is None:
            return f"everything: no destination has a {'usable ' if self.is_lowered else ''}backup"
        if not self.seconds:
            return "nothing"
        rounded = format_age(self.seconds, round_up=self.at_most)
        duration = f"{self.seconds} s" if self.seconds < _EXACT_SECONDS_BELOW else rounded
        return f"at most {duration}" if self.at_most else duration

    def to_json(self) -> RecoveryPointJson:
        return {
            "seconds": self.seconds,
            "offsite": self.is_offsite,
            "at_most": self.at_most,
            "condition": self.condition,
            "lowered": self.is_lowered,
            "text": self.text,
        }


def find_restore_conditions(
    storages: Iterable[Storage], archives: Sequence[Archive], *, has_service_data: bool = False
) -> dict[str, str]:
    """Return, by destination, the unverified condition on which a restore from it depends."""
    conditions = {}
    for storage in storages:
        if storage.type == "local" and not storage.offsite:
            conditions[storage.name] = _DIRECTORY
        elif is_write_only(storage.name, archives):
            conditions[storage.name] = _WRITE_ONLY
        if has_service_data:  # The node does not see the writes to the data of a `SnapshotHooks`.
            other = conditions.get(storage.name)
            conditions[storage.name] = f"{other} and {_SAVED_DATA}" if other else _SAVED_DATA
    return conditions


def compute_snapshot_recovery_point(
    archives: Sequence[Archive],
    destinations: Collection[str],
    offsite: Collection[str],
    now_ms: int,
    conditions: Mapping[str, str] = MappingProxyType({}),
) -> RecoveryPoint:
    """Return the recovery point that the newest verified snapshot provides.

    If there are offsite destinations, only they count. `conditions` is the result of
    `find_restore_conditions`.
    """
    stored = [
        (newest_ms, name not in conditions, name)
        for name in offsite or destinations
        if (newest_ms := find_last_verified_ms(archives, [name], now_ms)) is not None
    ]
    if not stored:
        return RecoveryPoint(None, bool(offsite))
    newest_ms, _, name = max(stored)
    lost_s = math.ceil(max(0, now_ms - newest_ms) / 1000)
    return RecoveryPoint(lost_s, bool(offsite), condition=conditions.get(name))


def find_last_verified_ms(
    archives: Iterable[Archive], destinations: Collection[str], now_ms: int
) -> int | None:
    """Return the creation time of the newest snapshot that is verified at a given destination.

    If `destinations` is empty, any verified copy counts, including one on a node. Snapshots that a
    wrong clock dated in the future are ignored.
    """
    return max(
        (
            archive.created_ms
            for archive in archives
            for name, copy in archive.copies.items()
            if copy.state is CopyState.OK
            and (not destinations or name in destinations)
            and not is_future_dated(archive.created_ms, now_ms)
        ),
        default=None,
    )
