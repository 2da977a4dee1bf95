"""Decide whether a member loads the saved copy of a service's data, saves its own, or waits.

The rules keep two invariants. `deserialize` receives only bytes that one `serialize` returned. Data
from before a restore is never stored after it, except that of a forced bootstrap's survivor.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from ...raft.datadir.data_marker import DataMarker
from ...state.saved_copy import Head


class DataStep(Enum):
    """What a member does next with its data."""

    WAIT = auto()
    LOAD = auto()  # Replace the data with the copy.
    KEEP = auto()  # Record that the data belongs to the latest restore as it is.
    KEEP_AS_SURVIVOR = auto()  # The same, and the other members must load this data.
    SAVE = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFacts:
    """One member's knowledge of its data and of the cluster's copy.

    Attributes:
        marker: The member's marker, or None if it has never run with the hooks.
        head: The head of the copy, or None if there is none.
        restored: The revision of the cluster's latest restore, or 0.
        continues: If that restore was a forced bootstrap from this member's own state, the
            revision of the restore before it, or 0. Otherwise None.
        has_quorum: Whether the member can read the latest copy, and write a new one.
        has_opened: Whether `open` has returned.
        is_save_wanted: Whether a save was requested, and has not succeeded since.
    """

    marker: DataMarker | None
    head: Head | None
    restored: int
    continues: int | None = None
    has_quorum: bool = True
    has_opened: bool = True
    is_save_wanted: bool = False

    @property
    def is_survivor_saved(self) -> bool:
        """Whether the copy has the data of the latest restore's survivor."""
        head = self.head
        return head is not None and head.has_survivor_data and head.restored == self.restored

    @property
    def is_loaded(self) -> bool:
        """Whether the member's data belongs to the latest restore."""
        if self.marker is None or self.marker.restored != self.restored:
            return False
        # A member that joined before the survivor had saved has loaded an older copy.
        return self.marker.has_survivor_data or not self.is_survivor_saved

    @property
    def is_unsaved_survivor(self) -> bool:
        """Whether the other members are still missing this survivor's data."""
        is_survivor = self.marker is not None and self.marker.has_survivor_data
        return is_survivor and not self.is_survivor_saved


def choose_step(facts: DataFacts) -> DataStep:
    """Return the member's next step."""
    if not facts.has_quorum:
        return DataStep.WAIT
    if facts.is_loaded:
        is_due = facts.is_save_wanted or facts.is_unsaved_survivor
        return DataStep.SAVE if is_due and facts.has_opened else DataStep.WAIT
    if facts.marker is not None and facts.marker.is_continued_by(facts.continues):
        return DataStep.KEEP_AS_SURVIVOR
    if facts.head is None:
        return DataStep.KEEP
    # A member that gains the hooks in a deploy has data that is as good as the copy, unless the
    # copy is from before a restore.
    if facts.marker is None and facts.head.restored == facts.restored:
        return DataStep.KEEP
    return DataStep.LOAD


def is_load_certain(facts: DataFacts) -> bool:
    """Check whether a starting member replaces its data anyway, or has never had any.

    The member may not have applied its whole log yet, so an earlier restore proves nothing.
    """
    if facts.marker is None:
        return False
    restored = facts.marker.restored
    return restored is None or (restored < facts.restored and choose_step(facts) is DataStep.LOAD)


def choose_initial_marker(
    stored: DataMarker | None, *, on_disk: bool, is_node_empty: bool
) -> DataMarker | None:
    """Return the marker with which a node starts, given the one in its data directory."""
    if not on_disk:
        return DataMarker(on_disk=False)
    if stored is not None and stored.is_set_aside:  # A load was interrupted.
        return stored
    if is_node_empty or (stored is not None and not stored.on_disk):
        return DataMarker()
    return stored
