"""A fast in-memory replacement for raft/log/entry_log.py that simulates power cuts."""

from __future__ import annotations

from typing import Self

from heroctl_core.raft.log import records
from heroctl_core.raft.log.entries import Entry
from heroctl_core.raft.log.records import DumpRef, LogCheckpoint
from heroctl_core.raft.log.replay import ANCHOR_DATA, LogState


class MemoryLog(LogState):
    """An in-memory log with the interface of RaftLog. `crash` returns its durable part."""

    def __init__(self, base: LogCheckpoint, entries: list[Entry]) -> None:
        super().__init__(base, entries)
        self._dirty = False
        self._durable = base
        self._durable_entries = list(entries)
        self._changed_from = entries[-1][1] + 1  # Entries below this index are durable.

    @classmethod
    def create(
        cls, *, anchor_index: int = 1, anchor_term: int = 0, dump: DumpRef | None = None
    ) -> Self:
        """Create an empty log. With `dump`, it is anchored at that Raft snapshot."""
        base = records.make_initial_checkpoint(anchor_index, anchor_term, dump)
        return cls(base, [(ANCHOR_DATA, base.anchor_index, base.anchor_term)])

    def crash(self, *, keep_unsynced: bool = False) -> Self:
        """Return the log as it would be after a power cut, with only the synced data.

        With `keep_unsynced`, the cut interrupted a sync whose frame reached the disk completely.
        Any other torn write is truncated when the log is opened, which is the same as losing it.
        """
        if keep_unsynced and self._dirty:
            commit = max(self._durable.commit_index, min(self.commit_index, self.last_index))
            return type(self)(self._build_checkpoint(commit), list(self.entries))
        return type(self)(self._durable, list(self._durable_entries))

    @property
    def dirty(self) -> bool:
        """Whether there are unsynced changes."""
        return self._dirty

    def append(self, data: bytes, index: int, term: int) -> None:
        self._append_entry(data, index, term)
        self._dirty = True

    def unload_through(self, committed_index: int) -> None:
        """Do nothing; there is no disk from which the data could be read back."""

    def load(self, entries: list[Entry]) -> list[Entry]:
        return entries

    def truncate_from(self, index: int) -> None:
        if index > self.last_index:
            return
        self._truncate_entries(index)
        self._changed_from = min(self._changed_from, index)
        self._dirty = True

    def set_term(self, term: int, vote: str | None) -> None:
        if term < self.term:
            raise ValueError(f"term {term} after term {self.term}")
        if (term, vote) == (self.term, self.vote):
            return
        self.term = term
        self.vote = vote
        self._dirty = True
        self.sync()

    def set_commit(self, index: int) -> None:
        self.commit_index = index

    def install(self, dump: DumpRef) -> None:
        self._reset_to_dump(dump)
        self._durable_entries = list(self.entries)
        self._changed_from = dump.index + 1
        self._durable = self._build_checkpoint(dump.index)
        self._dirty = False

    def compact(self, dump: DumpRef, keep_from: int) -> None:
        self._check_compaction_in_range(dump, keep_from)
        self._dirty = True
        self.sync()
        self._drop_entries_before(keep_from, dump)
        del self._durable_entries[: keep_from - self._durable_entries[0][1]]
        self._durable_entries[0] = self.entries[0]
        self._durable = self._build_checkpoint(max(self._durable.commit_index, dump.index))

    def sync(self) -> None:
        if not self._dirty:
            return
        start = self._changed_from - self._durable_entries[0][1]
        del self._durable_entries[start:]
        self._durable_entries += self.entries[start:]
        self._changed_from = self.last_index + 1
        self.synced_index = self.last_index
        self._dirty = False
        self.sync_commit()

    def sync_commit(self) -> None:
        if self._dirty:
            self.sync()
            return
        commit = max(self._durable.commit_index, min(self.commit_index, self.last_index))
        self._durable = self._build_checkpoint(commit)

    def close(self) -> None:
        """Do nothing; there are no resources to release."""
