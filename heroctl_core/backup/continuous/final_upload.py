"""Wait until every destination has the last writes of a closing member with `recover`.

The threads of continuous backup do the uploads. This module decides when they are complete.

Once its tasks and hooks have ended, the member refuses writes with NodeFault. It retries every
second, and a follower also asks the leader to upload. A failure is logged, not raised.

A closing client of `connect` requests an ordinary flush instead. Without a quorum, that takes its
full time and logs an error, because the node cannot confirm its upload.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ...base.deadlines import limit_wait, limit_waits_until
from ...catalogue.reads import call_between_entries, wait_until_current
from ...catalogue.records.active_leader import is_active_leader
from ...catalogue.records.backup_records import RunState
from ...catalogue.records.backup_store import Backups
from ...catalogue.records.collisions import read_collision
from ...catalogue.records.declarations import FLUSH
from ...catalogue.write_gate import WriteGate
from ...errors import CommandRejected, HeroctlError, NotApplied, OutcomeUnknown
from ...raft.interface import Mode, Replicator
from ...state.journal import Journal
from ..health.safety import read_evidence
from .service import ContinuousBackupService

_POLL_S: Final = 0.02
_LAST_ROUND_S: Final = 0.2
_CALL_TIMEOUT_S: Final = 1.0
_REQUEST_EVERY_S: Final = 1.0

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class FinalProgress:
    """What the destinations had when the uploads ended.

    Attributes:
        stored: The revision that each destination can restore, or 0 without a snapshot.
        newest_revision: The end of the newest snapshot or segment whose upload may have begun.
    """

    stored: Mapping[str, int]
    newest_revision: int

    def find_final_revision(self, journal: Journal | None) -> int | None:
        """Return where the backups end, or None if that is unknown or a write is missing."""
        if not all(has_every_write(revision, journal) for revision in self.stored.values()):
            return None
        end = max(self.stored.values())
        return end if end >= self.newest_revision else None


def has_every_write(revision: int, journal: Journal | None) -> bool:
    """Check whether no backed-up row has changed after a stored revision, which may be 0."""
    if not revision or journal is None or revision < journal.floor:
        return False
    return journal.first_change_time_after(revision) is None


class FinalUpload:
    """The last upload of a closing member. Use it from the closing thread."""

    def __init__(
        self, replicator: Replicator, backups: Backups, service: ContinuousBackupService
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._service = service
        self._started_s = time.monotonic()
        self._request_s = self._started_s + _REQUEST_EVERY_S

    def wait(self, gate: WriteGate, timeout_s: float) -> None:
        """Wait until the writes that have passed the closed `gate` are stored, or log an error."""
        machine = self._replicator.machine
        if not self._replicator.status().lineage or machine.is_rehearsal:
            return
        until_s = time.monotonic() + limit_wait(timeout_s)
        try:
            with limit_waits_until(until_s):
                self._wait_for_last_write(gate)
            # The result of the last round must be read even if the time is up.
            with limit_waits_until(until_s + _LAST_ROUND_S):
                behind = self._wait_for_destinations(until_s)
        except HeroctlError as error:
            log.warning("this node is closing, and its last writes may not be stored: %s", error)
            return
        if behind:
            log.error(
                "this node is closing, but its last writes are not confirmed at %s; keep its data "
                "directory unless other members are still running",
                ", ".join(behind),
            )

    def warn_if_behind(self) -> None:
        """Warn about writes that are not stored. This is for a sole node without `recover`."""
        try:
            with limit_waits_until(time.monotonic() + _LAST_ROUND_S):
                behind = self._list_behind(self._replicator.machine.revision)
        except (HeroctlError, TimeoutError) as error:
            log.warning("this node is closing, and its last writes may not be stored: %s", error)
            return
        if behind:
            log.warning(
                "this node is closing, but its last writes are not confirmed at %s; it uploads "
                "them at its next start, so keep its data directory",
                ", ".join(behind),
            )

    def _wait_for_last_write(self, gate: WriteGate) -> None:
        while gate.has_pending_writes and limit_wait(_POLL_S):
            time.sleep(_POLL_S)
        if gate.has_interrupted_write:
            self._request_flush()  # This write is applied after the interrupted one.
        if self._has_other_leader():  # A leader of 0.9.0 uploads nothing once it has no quorum.
            with suppress(NotApplied), limit_waits_until(_compute_call_deadline_s()):
                wait_until_current(self._replicator)

    def _wait_for_destinations(self, until_s: float) -> list[str]:
        """Return the destinations that are still behind when the wait ends."""
        revision = self._replicator.machine.revision  # Other members may continue to write.
        self._service.start_upload()
        while (behind := self._list_behind(revision)) or self._is_snapshot_under_way():
            if time.monotonic() >= until_s or not self._can_upload():
                break
            with limit_waits_until(until_s):
                self._request_flush_if_due()
            time.sleep(_POLL_S)
        # Damage is reported but not waited for, because no upload of changes repairs it.
        with suppress(NotApplied):  # A busy engine must not hide who is behind.
            evidence = read_evidence(self._backups, self._replicator.status().lineage[-1].number)
            lags = evidence.lower_lags(self._service.lags, self._replicator.machine.time_ms)
            lowered = [lag.destination for lag in lags if lag.is_lowered]
            behind += [name for name in lowered if name not in behind]
        return behind

    def _list_behind(self, revision: int) -> list[str]:
        stored = self._service.find_stored_revisions()

        def compare() -> list[str]:
            journal = self._replicator.machine.journal
            older = (name for name in stored if stored[name] < revision or not stored[name])
            return [name for name in older if not has_every_write(stored[name], journal)]

        return call_between_entries(self._replicator, compare, math.inf)

    def _is_snapshot_under_way(self) -> bool:
        """Check whether a sole node could not yet tell at which revision its backups end."""
        if len(self._replicator.status().members) > 1:
            return False
        if any(run.state in (RunState.REQUESTED, RunState.RUNNING) for run in self._backups.runs()):
            return True
        progress = self.read_progress()
        return progress.newest_revision > max(progress.stored.values())

    def _can_upload(self) -> bool:
        if self._replicator.status().tick_age_s > time.monotonic() - self._started_s:
            return True  # Right after a start, the status may be older than the first write.
        if read_collision(self._replicator, self._backups, self._service.destinations):
            return False
        return is_active_leader(self._replicator) or self._service.may_upload_as_member

    def _has_other_leader(self) -> bool:
        status = self._replicator.status()
        has_quorum = status.mode in (Mode.NORMAL, Mode.DEGRADED)
        return has_quorum and status.leader_id not in (None, status.member_id)

    def _request_flush_if_due(self) -> None:
        """Ask the leader too, because this member may not reach a destination, or lack changes."""
        if time.monotonic() >= self._request_s and self._has_other_leader():
            self._request_flush()

    def _request_flush(self) -> None:
        self._request_s = time.monotonic() + _REQUEST_EVERY_S
        revision = self._replicator.machine.revision
        with (
            suppress(NotApplied, OutcomeUnknown, CommandRejected),
            limit_waits_until(_compute_call_deadline_s()),
        ):
            FLUSH.write(self._backups, {"requested": revision, "revision": None})

    def read_progress(self) -> FinalProgress:
        """Return what the destinations have now. Raises HeroctlError if the engine has failed."""
        stored = self._service.find_stored_revisions()
        generation = self._replicator.status().lineage[-1].number
        archives = self._backups.archives()
        snapshots = [archive.revision for archive in archives if archive.generation == generation]
        return FinalProgress(stored, max([self._service.spooled_revision, *snapshots]))


def _compute_call_deadline_s() -> float:
    return time.monotonic() + limit_wait(_CALL_TIMEOUT_S)
