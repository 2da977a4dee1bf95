"""The record of a restore that could not list every destination. See backup/missed_writes.py."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from .backups import Backups

MISSED_WRITES: Final = "missed"  # The name of the backup record.


@dataclass(frozen=True, slots=True)
class MissedWrites:
    """What a restore knew about the backups, and what was found at the destinations afterwards.

    Attributes:
        cluster_name: The name of the cluster whose state was restored.
        cluster_id: The first twelve digits of that cluster's id.
        epoch: The epoch that the restore started.
        restored: The revision of the restored state.
        continued: The revision at which the restored cluster continued.
        seen: The highest revision that the restore listed, by generation.
        is_continuous: Whether that cluster stored change segments.
        checked: The highest missed revision at each destination that was listed since, or 0.
    """

    cluster_name: str
    cluster_id: str
    epoch: int
    restored: int
    continued: int
    seen: Mapping[str, int]
    is_continuous: bool
    checked: Mapping[str, int] = field(default_factory=dict)

    def is_missed(self, generation: int, revision: int) -> bool:
        """Return whether a stored state is from before the restore, and was unknown to it."""
        return max(self.restored, self.seen.get(str(generation), 0)) < revision < self.continued

    def describe(self) -> str | None:
        """Describe the missed writes that were found, or return None if there are none."""
        revision, name = max(((r, name) for name, r in self.checked.items()), default=(0, ""))
        if not revision:
            return None
        return (
            f"{name} has writes that this cluster lacks: it was restored to revision "
            f"{self.restored}, and {name} has revision {revision}; to see them: "
            f"heroctl snapshot diff --before {revision + 1:d} live"
        )


def read_missed_writes(backups: Backups) -> MissedWrites | None:
    """Return the record of the last restore, or None if it listed every destination."""
    record = backups.record(MISSED_WRITES)
    return None if record is None else MissedWrites(**record)


def accept_missed_writes(backups: Backups) -> None:
    """Give up the missed writes that were found, which ends their alert and their protection."""
    if (record := read_missed_writes(backups)) is not None and record.describe():
        backups.change(
            MISSED_WRITES, lambda old: old and {**old, "checked": dict.fromkeys(old["checked"], 0)}
        )
