"""Rebuild the log's state from its records and check the rules that they must obey.

Replay may start in the middle of a log's history, because compaction deletes whole segments. The
entries up to `LogCheckpoint.last_index` are then unknown and must turn out to be unneeded. This
module is pure.
"""

from __future__ import annotations

import math

from . import records
from .entries import INDEX, TERM, Entry
from .records import DumpRef, LogCheckpoint

ANCHOR_DATA = b"\x01"


class LogReplay:
    """Applies log records in order and raises ValueError for one that breaks a rule."""

    def __init__(self, base: LogCheckpoint) -> None:
        self.anchor = (base.anchor_index, base.anchor_term)
        self.last = (base.last_index, base.last_term)
        self.known: list[Entry] = []
        self.first_known = base.last_index + 1
        self.term = base.term
        self.vote = base.vote
        self.commit_index = base.commit_index
        self.dump = base.dump

    def build_checkpoint(self) -> LogCheckpoint:
        """Return the checkpoint that a segment starting at this point must contain."""
        return LogCheckpoint(
            *self.anchor, *self.last, self.term, self.vote, self.commit_index, self.dump
        )

    def find_missing_index(self) -> int | None:
        """Return the first needed index that was not replayed, or None if none is missing."""
        first_needed = self.anchor[0] + 1
        return first_needed if first_needed < self.first_known else None

    def list_entries(self) -> list[Entry]:
        """Return the log's entries, starting with the placeholder for the compacted part.

        The result is valid only if `find_missing_index` returns None.
        """
        skip = self.anchor[0] + 1 - self.first_known
        return [(ANCHOR_DATA, *self.anchor), *self.known[max(skip, 0) :]]

    def apply_record(self, kind: int, body: bytes) -> None:
        """Apply one log record other than an entry."""
        if kind == records.COMMIT:
            # Never decrease it: the frame of an install ends with the replaced log's commit index.
            self.commit_index = max(self.commit_index, records.decode_commit(body))
        elif kind == records.TERM:
            self._replay_term_change(*records.decode_term(body))
        elif kind == records.TRUNCATE:
            self._replay_truncation(*records.decode_truncate(body))
        elif kind == records.COMPACT:
            self._replay_compaction(*records.decode_compact(body))
        elif kind == records.INSTALL:
            self._replay_snapshot_install(records.decode_install(body))
        else:
            raise ValueError(f"unknown record kind {kind}")

    def append_entry(self, data: bytes, index: int, term: int) -> None:
        """Apply an entry record. `data` may be a reference to the disk."""
        last_index, last_term = self.last
        if index != last_index + 1:
            raise ValueError(
                f"entry {index} follows entry {last_index}, but log indexes must be consecutive"
            )
        if term < last_term:
            raise ValueError(f"log entry {index} must have term {last_term} or later, got {term}")
        self.known.append((data, index, term))
        self.last = (index, term)

    def _replay_term_change(self, term: int, vote: str | None) -> None:
        if term < self.term:
            raise ValueError(f"the term decreases from {self.term} to {term}")
        self.term = term
        self.vote = vote

    def _replay_truncation(self, index: int, term_before: int) -> None:
        if not self.anchor[0] < index <= self.last[0]:
            raise ValueError(
                f"truncated at {index}, but the log covers {self.anchor[0]} to {self.last[0]}"
            )
        del self.known[max(index - self.first_known, 0) :]
        self.first_known = min(self.first_known, index)
        self.last = (index - 1, term_before)

    def _replay_compaction(self, keep_from: int, term: int, dump: DumpRef) -> None:
        if not self.anchor[0] <= keep_from <= dump.index <= self.last[0]:
            raise ValueError(
                f"compacted to {keep_from} with a Raft snapshot at {dump.index}, but the log "
                f"covers {self.anchor[0]} to {self.last[0]}"
            )
        position = keep_from - self.first_known
        if position >= 0:
            _, _, known_term = self.known[position]
            if known_term != term:
                raise ValueError(f"entry {keep_from} has term {known_term}, not {term}")
        self.anchor = (keep_from, term)
        self.dump = dump
        self.commit_index = max(self.commit_index, dump.index)

    def _replay_snapshot_install(self, dump: DumpRef) -> None:
        self.anchor = self.last = (dump.index, dump.term)
        self.known = []
        self.first_known = dump.index + 1
        self.dump = dump
        self.commit_index = dump.index


class LogState:
    """The in-memory log: entries, term, vote, commit index and current Raft snapshot.

    `entries[0]` is the anchor, a placeholder without data for everything up to its index. `entries`
    remains the same list object for the lifetime of the log. The data of a committed entry may be
    a reference to the disk, which `RaftLog.load` resolves. `damage` says why that has failed.
    """

    def __init__(self, base: LogCheckpoint, entries: list[Entry]) -> None:
        self.entries: list[Entry] = entries
        # These two follow `entries`. They are stored because each write reads them thirty times.
        self.first_index: int = entries[0][INDEX]  # The index of the anchor.
        self.last_index: int = entries[-1][INDEX]
        self.term: int = base.term
        self.vote: str | None = base.vote
        self.dump: DumpRef | None = base.dump
        lowest = base.anchor_index if base.dump is None else base.dump.index
        self.commit_index: int = max(lowest, min(base.commit_index, self.last_index))
        self.synced_index: int = self.last_index
        self.damage: str | None = None
        self.free_bytes: float = math.inf  # On the disk, when the newest segment was opened.

    @property
    def last_term(self) -> int:
        return self.entries[-1][TERM]

    def term_at(self, index: int) -> int:
        """Return the term of the log entry at `index`, from `first_index` to `last_index`."""
        position = index - self.first_index
        if not 0 <= position < len(self.entries):
            raise ValueError(f"entry {index} is not in {self.first_index}..{self.last_index}")
        return self.entries[position][TERM]

    def _build_checkpoint(self, commit_index: int) -> LogCheckpoint:
        """Return the log's current state without its entries."""
        _, anchor_index, anchor_term = self.entries[0]
        _, last_index, last_term = self.entries[-1]
        positions = (anchor_index, anchor_term, last_index, last_term)
        return LogCheckpoint(*positions, self.term, self.vote, commit_index, self.dump)

    def _append_entry(self, data: bytes, index: int, term: int) -> None:
        _, last_index, last_term = self.entries[-1]
        if index != last_index + 1 or term < last_term:
            raise ValueError(
                f"entry {index} of term {term} cannot follow entry {last_index} of term {last_term}"
            )
        self.entries.append((data, index, term))
        self.last_index = index

    def _truncate_entries(self, index: int) -> None:
        if index <= self.first_index:
            raise ValueError(f"cannot truncate at {index}, the anchor is {self.first_index}")
        del self.entries[index - self.first_index :]
        self.last_index = self.entries[-1][INDEX]
        self.synced_index = min(self.synced_index, index - 1)

    def _check_compaction_in_range(self, dump: DumpRef, keep_from: int) -> None:
        if not self.first_index <= keep_from <= dump.index <= self.last_index:
            raise ValueError(
                f"cannot compact to {keep_from} with a Raft snapshot at {dump.index}: the log "
                f"covers {self.first_index}..{self.last_index}"
            )

    def _drop_entries_before(self, keep_from: int, dump: DumpRef) -> None:
        term = self.term_at(keep_from)
        del self.entries[: keep_from - self.first_index]
        self.entries[0] = (ANCHOR_DATA, keep_from, term)
        self.first_index = keep_from
        self.dump = dump
        self.commit_index = max(self.commit_index, dump.index)

    def _reset_to_dump(self, dump: DumpRef) -> None:
        """Replace all log entries with one placeholder at the index of the snapshot `dump`."""
        self.entries[:] = [(ANCHOR_DATA, dump.index, dump.term)]
        self.dump = dump
        self.first_index = self.last_index = dump.index
        self.commit_index = self.synced_index = dump.index
