"""Compute how far each destination is behind the cluster, for the status and for a flush."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace

from ...raft.interface import Replicator
from ...services.backup_records.backup_records import UploadedChanges
from ...services.backup_records.backup_store import Backups
from ...state.journal import Journal
from ..health.lag import DestinationLag, find_restorable_state
from .capture import call_with_journal
from .progress import find_newest_snapshot_at
from .sender import SegmentSender


class LagTracker:
    """The backup lag of each destination. One thread calls `update`, and any thread may read."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        senders: Sequence[SegmentSender],
        list_moved: Callable[[], Collection[str]],
    ) -> None:
        self.lags: tuple[DestinationLag, ...] = ()
        self._replicator = replicator
        self._backups = backups
        self._senders = senders
        self._list_moved = list_moved
        self._since_ms = replicator.time_ms()
        self._inputs: object = None  # The inputs of the last `update`.

    def update(self, sent: Mapping[str, UploadedChanges], spool_error: str | None) -> None:
        """Recompute how far each backup destination is behind, and publish it in `lags`."""
        lineage = self._replicator.status().lineage
        problems = {sender.name: spool_error or sender.problem for sender in self._senders}
        stored = {
            each.name: each.add_interim_progress(sent.get(each.name)) for each in self._senders
        }
        inputs = self._replicator.machine.revision, sent, stored, problems
        if inputs == self._inputs or not lineage:
            return
        self._backups.restore_tests()  # The status weighs `lags` against the tests last read.
        moved = self._list_moved()
        archives = self._backups.archives()
        generation = lineage[-1].number
        restorable = {
            sender.name: find_restorable_state(
                stored[sender.name], find_newest_snapshot_at(sender.name, archives, generation)
            )
            for sender in self._senders
        }
        restorable |= dict.fromkeys(moved, (0, 0))

        def find_oldest_missing_times(journal: Journal) -> list[int | None]:
            """Return the time of the oldest change that each destination is missing.

            If the journal does not reach back far enough, assume a change right after the stored
            state.
            """
            # Otherwise a follower that restarted in an idle cluster would assume such a change.
            for progress in sent.values():
                journal.lower_floor_if_unchanged(progress.revision, progress.rows_print)
            return [
                journal.first_change_time_after(revision)
                if time_ms and revision >= journal.floor
                else time_ms or self._since_ms
                for revision, time_ms in restorable.values()
            ]

        names = [sender.name for sender in self._senders]
        times = call_with_journal(self._replicator, names, find_oldest_missing_times)
        self.lags = tuple(
            DestinationLag(name, since_ms, *restorable[name], problems[name], sent.get(name))
            for name, since_ms in zip(names, times, strict=True)
        )
        self._inputs = inputs

    def get_current_lags(self) -> tuple[DestinationLag, ...]:
        """Return `lags`, counting the writes since they were computed. This never blocks."""
        journal = self._replicator.machine.journal
        lags = []
        for lag in self.lags:
            since_ms = lag.waiting_since_ms
            if since_ms is None and journal and journal.has_change_after(lag.sent_revision):
                since_ms = self._replicator.time_ms() - 100  # The smallest lag that is reported.
            lags.append(replace(lag, waiting_since_ms=since_ms))
        return tuple(lags)
