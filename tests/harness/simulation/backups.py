"""Ask the real `BackupRepository` for states of a random history, and compare with the truth.

The result must be the right state or a refusal. An earlier state passes only if the right one
cannot be rebuilt from what is stored, and nothing stored shows the later writes. A refusal fails
the seed if nothing in the history justifies it.

Raft and the uploads are imitated. backup_history.py lists the histories that are left out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import patch

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import ArchiveError, ObjectMissing, RecoveryError, UsageError
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.snapshot.archive import open_archive

from .backup_history import BackupHistory
from .backup_outages import OutageChecks
from .backup_writer import CLUSTER, TrueState
from .invariants import Violation
from .outages import simulate_waiting
from .protection import ProtectionModel
from .recoveries import RecoveryRace
from .upkeep import UpkeepModel

_EVENTS: Final = (2, 6)
_UPKEEP_EVERY: Final = 4  # The stages with a running cluster take longer than the others.


class BackupModel:
    """One seed: a history, and then one request of each kind. `run` raises Violation."""

    def __init__(self, seed: int, directory: Path) -> None:
        self._random = Random(seed)
        self._history = BackupHistory(self._random, directory)
        # The later stages draw from their own sequence, so that changing them keeps each history.
        later_random = Random(f"{seed} later")
        self._outages = OutageChecks(self._history, later_random)
        self._race = RecoveryRace(self._history, later_random)
        self.stats: Counter[str] = self._history.events
        self._upkeep: UpkeepModel | ProtectionModel | None = None
        if seed % _UPKEEP_EVERY == 0:
            self._upkeep = UpkeepModel(Random(f"{seed} upkeep"), directory, self.stats)
        elif seed % _UPKEEP_EVERY == 2:
            self._upkeep = ProtectionModel(Random(f"{seed} protection"), directory, self.stats)

    def digest(self) -> str:
        """Return a hash of the events and outcomes."""
        return sha256(repr((self._history.log, sorted(self.stats.items()))).encode()).hexdigest()

    # The model's dates have nothing to do with this machine's clock.
    @patch("heroctl_core.recovery.source.repository.check_not_in_future", lambda *_: None)
    def run(self) -> None:
        """Draw the history, check its restores, and then lose the cluster and recover it."""
        with simulate_waiting():
            self._check_restores()
            self._race.run()
            if self._upkeep is not None:
                self._upkeep.run()

    def _check_restores(self) -> None:
        """Draw the history and check `--latest`, `--at` and `--before`."""
        history = self._history
        random = self._random
        for _ in range(random.randint(*_EVENTS)):
            history.advance()
        truth = history.truth
        self._check(RecoveryRequest(), truth[-1:])
        for _ in range(2):
            at_ms = random.choice(truth).view.time_ms + random.choice((0, 0, 500, -1))
            wanted = _find_states_at(truth, at_ms)
            if wanted or not history.had_rival:  # a rival's slow clock may be the only one so early
                self._check(RecoveryRequest(at_ms=at_ms), wanted)
        revision = random.choice(truth).view.revision
        wanted = [state for state in truth if state.view.revision == revision]
        self._check(RecoveryRequest(before=revision + 1), wanted)
        if history.has_wrong_clocks or history.doubts:
            return
        # These endings need more steps in the right order than chance usually provides.
        ending = random.random()
        if ending < 0.15:
            self._check_idle_rehearsal()
        elif ending < 0.3:
            state = history.recover_from_conflict()
            self._check(RecoveryRequest(at_ms=state.view.time_ms), [state])
        elif ending < 0.45:
            history.lose_own_snapshots()
            self._check(RecoveryRequest(), history.truth[-1:])

    def _check_idle_rehearsal(self) -> None:
        history = self._history
        wanted = self._history.truth[-1:]
        history.rehearse_while_idle()
        self._check(RecoveryRequest(), wanted, is_running=True)
        at_ms = history.site.now_ms
        history.prune()
        self._check(RecoveryRequest(at_ms=at_ms), wanted)

    def _check(
        self, request: RecoveryRequest, wanted: Sequence[TrueState], *, is_running: bool = False
    ) -> None:
        site = self._history.site
        is_running |= self._random.random() < 0.3
        keys = site.keys[1:] if site.keys[1:] and self._random.random() < 0.3 else site.keys
        usual = self._check_while_readable(request, wanted, keys, is_running=is_running)
        if keys == site.keys and not is_running:
            self._outages.check(request, wanted, usual)

    def _check_while_readable(
        self,
        request: RecoveryRequest,
        wanted: Sequence[TrueState],
        keys: Sequence[BackupKey],
        *,
        is_running: bool,
    ) -> tuple[str, int] | None:
        """Return the timeline and the revision of the result, or None after a refusal."""
        history = self._history
        site = self._history.site
        repository = BackupRepository(
            [bucket.location for bucket in site.buckets],
            CLUSTER,
            keys,
            is_continuous=True,
            locate=history.production.locate if is_running else None,
            spool_dir=site.directory,
        )
        context = (
            f"at_ms={request.at_ms} before={request.before} running={is_running} wants write "
            f"{[state.number for state in wanted]} after {', '.join(history.log)}"
        )
        try:
            with repository.recover(request) as result:
                rows = _read_rows(result.path, keys)
        except (RecoveryError, UsageError, ObjectMissing, ArchiveError) as error:
            if self._is_decidable(request, wanted, keys, is_running=is_running):
                raise Violation(f"needless refusal: {context}: {error}") from error
            self.stats["refusals"] += 1
            return None
        found = next((s for s in history.truth if s.rows == rows), None)
        if found is None or (found.timeline, found.view.revision) != (
            result.timeline,
            result.revision,
        ):
            raise Violation(f"wrong state: {context}: production never had {result.name}")
        if found in wanted:
            self.stats["right states"] += 1
        elif self._is_honest_shortfall(request, wanted, found, result.possible_loss, keys):
            self.stats["earlier states"] += 1
        else:
            raise Violation(f"wrong state: {context}: got write {found.number} {result.warnings}")
        return result.timeline, result.revision

    def _is_honest_shortfall(
        self,
        request: RecoveryRequest,
        wanted: Sequence[TrueState],
        found: TrueState,
        possible_loss: Sequence[str],
        keys: Sequence[BackupKey],
    ) -> bool:
        """Return whether `found` may stand in for a wanted state that was lost or never stored."""
        if request.before is not None or not wanted or found.number > wanted[-1].number:
            return False
        if all(self._is_restorable(state, keys) for state in wanted):
            return False
        if request.at_ms is not None:  # Nothing stored may show whether writes followed.
            is_replaced = any(
                state.view.time_ms > request.at_ms and state.timeline != found.timeline
                for state in self._history.truth
            )
            is_stored_time = is_replaced or request.at_ms <= found.view.time_ms
            return is_stored_time and any("stored changes end at" in each for each in possible_loss)
        # It must be the latest state of which the destinations have any trace.
        truth = self._history.truth
        ends = self._history.site.list_ends()
        return not any(end.number > found.number and end in truth for end in ends)

    def _is_restorable(self, state: TrueState, keys: Sequence[BackupKey]) -> bool:
        """Return whether a snapshot and an unbroken chain of segments lead to `state`."""
        objects = [each for each in self._history.site.objects if each.copies and each.key in keys]
        current: TrueState | None = state
        while current is not None:
            holders = [each for each in objects if current in each.states]
            if any(each.is_snapshot for each in holders):
                return True
            current = current.parent if holders else None
        return False

    def _is_decidable(
        self,
        request: RecoveryRequest,
        wanted: Sequence[TrueState],
        keys: Sequence[BackupKey],
        *,
        is_running: bool,
    ) -> bool:
        """Return whether the design promises the state, so that a refusal is a fault."""
        history = self._history
        if len(wanted) != 1 or keys != history.site.keys:
            return False
        [state] = wanted
        doubts = set(history.doubts)
        if not self._is_restorable(state, keys):
            return False
        if request.at_ms is not None:
            truth = history.truth
            following = truth[truth.index(state) + 1 :][:1]
            segments = [e for e in history.site.objects if e.copies and not e.is_snapshot]
            if not (following or is_running):
                return False
            # Only the segment with the next write proves that nothing happened in between.
            if history.has_wrong_clocks or not all(
                each.parent is state and any(each in segment.states for segment in segments)
                for each in following
            ):
                return False
        lineage = history.production.lineage
        if is_running and state.lineage == lineage:
            doubts -= {"conflict", "other cluster", "unrecorded takeover"}
        if history.had_rival and state.lineage[-1] not in lineage:
            return False
        return not doubts


def _read_rows(file: Path, keys: Sequence[BackupKey]) -> dict[str, bytes]:
    with open_archive(file, keys) as archive:
        return dict(archive.records("nodes"))


def _find_states_at(truth: Sequence[TrueState], at_ms: int) -> list[TrueState]:
    """Return the states that production had at an audit log time.

    There are several only if a restore with a wrong clock made that time occur twice.
    """
    states = [
        state
        for state, following in pairwise(truth)
        if state.view.time_ms <= at_ms
        and (at_ms < following.view.time_ms or following.view.time_ms < state.view.time_ms)
    ]
    return [*states, truth[-1]] if truth[-1].view.time_ms <= at_ms else states
