"""The threads that make the backups of a node: one for the runs, one for each destination.

Only the leader begins runs. What a node has is stored by that node, leader or not.

One owner keeps two nodes from making the same backup; but an archive lies on one disk, so a new
leader could not store what the old one saved. A run by hand is a record that the leader finds, so
any node can be asked for one.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from ..base.schedule import Schedule
from ..catalogue.backup_records import Copy, CopyState, Run, RunState, with_copy
from ..catalogue.backups import Backups
from ..errors import CommandRejected, HeroctlError, NotApplied
from ..raft.interface import Mode, RaftStatus, Replicator
from ..state.rows import BACKUPS
from .run import Runner, Tally
from .scheduling import next_run, plan_key_change_run, scheduled_ms, stranded, times_ahead

_INTERVAL_S: Final = 1.0
_RETRY_S: Final = 30.0
AWAY_S: Final = 20.0  # a node that only starts again takes less
_CLOSE_TIMEOUT_S: Final = 2.0  # a destination that is silent must not hold the node

log: Final = logging.getLogger("heroctl.backup")


class RunPlanner:
    """Decides on the leader what becomes of the runs, and does the one that is due. One thread."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        runner: Runner,
        schedule: Schedule,
        jitter_s: int,
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._runner = runner
        self._schedule = schedule
        self._jitter_s = jitter_s
        self._seen: tuple[int, int] | None = None
        self._next_ms = 0  # when the schedule is due again
        self._told = ""  # why nothing began

    def run_due(self) -> Run | None:
        """The run that was done now, if one was due. None on a node that must not lead now."""
        if not may_lead(self._replicator) or self._is_quiet():
            return None
        status = self._replicator.status()
        try:
            self._give_up_lost(status)
            self._give_up_stranded({member.name for member in status.members})
            run = self._begun(status.cluster_id)
        except (CommandRejected, NotApplied) as error:  # another leader, or none: tried again
            self._seen = None
            if str(error) != self._told:  # not every second during an upgrade
                self._told = str(error)
                log.info("no backup begins: %s", error)
            return None
        return None if run is None else self._runner.finish(run)

    @property
    def records_print(self) -> int:
        """Another one when a record has changed."""
        return self._replicator.machine.fingerprint(BACKUPS)

    def _is_quiet(self) -> bool:
        """Whether nothing has become due since the last time: hundreds of records are not read
        every second for nothing. What failed is tried again by the minute, so some seconds may
        pass."""
        before, now_ms = self._seen, self._replicator.clock_ms()
        self._seen = (self.records_print, now_ms // 10_000)
        return self._seen == before and now_ms < self._next_ms

    def _give_up_lost(self, status: RaftStatus) -> None:
        """Nobody does a run but this thread, on the leader: what is on record as running was begun
        by a leader of before, or before a restart. What it has saved may be as good as lost."""
        now_ms = self._replicator.clock_ms()
        away = {name for name, s in status.silent_s(now_ms).items() if s >= AWAY_S}
        here = {member.name for member in status.members} - away
        lost = {archive.name for archive in self._backups.archives()[:1] if stranded(archive, here)}
        for run in self._backups.runs():
            if run.state is RunState.RUNNING:
                error = f"node {run.node} did not end it"
            elif run.state is RunState.DONE and run.archive in lost:
                error = f"node {run.node} is away, and not every destination has its copy"
            else:
                continue
            log.error("backup run %s was abandoned: %s", run.name, error)
            ended = replace(run, state=RunState.ABANDONED, ended_ms=now_ms, error=error)
            self._backups.put_run(ended, run)

    def _give_up_stranded(self, nodes: Container[str]) -> None:
        """Copies that nobody can store must not look as if they were to come."""
        for archive in self._backups.archives():
            for place in stranded(archive, nodes):
                before = archive.copies[place].error
                error = "; ".join(filter(None, (before, "no member has the file any more")))
                log.error("backup %s has no copy at %s: %s", archive.name, place, error)
                copy = Copy(CopyState.FAILED, self._replicator.clock_ms(), error=error)
                self._backups.change_archive(archive.name, partial(with_copy, place, copy))

    def _begun(self, cluster_id: str) -> Run | None:
        runs, now_ms = self._backups.runs(), self._replicator.clock_ms()
        due_ms = scheduled_ms(self._schedule, cluster_id, self._jitter_s, now_ms)
        self._next_ms = next(times_ahead(self._schedule, cluster_id, self._jitter_s, now_ms))
        run = next_run(runs, due_ms, now_ms)
        run = run or plan_key_change_run(runs, self._runner.key_ids, now_ms)
        return None if run is None else self._runner.begin(run, is_new=run not in runs)


def may_lead(replicator: Replicator) -> bool:
    """Whether this node does now what a leader does on its own: not without a quorum, nor in a
    generation that is not confirmed, nor in a cluster that rests or is a rehearsal."""
    status = replicator.status()
    is_whole = status.mode in (Mode.NORMAL, Mode.DEGRADED) and status.fencing == "serving"
    machine = replicator.machine
    return status.role == "leader" and is_whole and not (machine.is_paused or machine.is_rehearsal)


@dataclass(frozen=True, slots=True)
class Destination:
    """What is done at one destination, or in this node's own folder, one after the other; in a
    thread of its own, so that a slow one keeps nobody waiting."""

    name: str
    duties: Sequence[Callable[[], object]]


class Scheduler:
    """Calls the planner and the duties of every destination, until it is closed."""

    def __init__(
        self,
        planner: RunPlanner,
        destinations: Sequence[Destination],
        closing: threading.Event,
        tally: Tally,
    ) -> None:
        """`closing` ends what the duties have under way."""
        self.tally = tally
        self._planner = planner
        self._closing = closing
        self._changed = {each.name: threading.Event() for each in destinations}
        self._threads = [
            threading.Thread(target=self._run, name="heroctl-backup", daemon=True),
            *(
                threading.Thread(
                    target=self._serve, args=(each,), name=f"heroctl-{each.name}", daemon=True
                )
                for each in destinations
            ),
        ]

    def start(self) -> None:
        """Begins to work."""
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Returns when nothing is done any more, or soon: what a destination keeps waiting ends
        with its next byte, and goes on after the restart."""
        self._closing.set()
        for changed in self._changed.values():
            changed.set()
        until_s = time.monotonic() + _CLOSE_TIMEOUT_S
        for thread in self._threads:
            if thread.is_alive():
                thread.join(max(0.0, until_s - time.monotonic()))

    def _run(self) -> None:
        """Wakes the others when a record has changed, by whomever: a node that starts has none
        until it has read its log."""
        seen = None
        while not self._closing.wait(_INTERVAL_S):
            _guarded(self._planner.run_due)
            if seen != (now := self._planner.records_print):
                seen = now
                for changed in self._changed.values():
                    changed.set()

    def _serve(self, destination: Destination) -> None:
        changed = self._changed[destination.name]
        while not self._closing.is_set():
            changed.clear()
            for duty in destination.duties:
                _guarded(duty, destination.name)
            changed.wait(_RETRY_S)


def _guarded(duty: Callable[[], object], place: str | None = None) -> None:
    """Does it, at a destination perhaps. A defect of one duty must not end all backups here."""
    failure = f"{place} cannot be examined" if place else "backups have to wait"
    try:
        duty()
    except HeroctlError as error:
        log.warning("%s: %s", failure, str(error).removeprefix(f"{place}: "))
    except Exception:
        log.exception(failure)
