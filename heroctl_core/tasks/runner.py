"""One scheduled task of this process: while it has the lock it asks what is due, and runs it.

Where runs are claimed is not its matter: `Desk` may be this node or the other end of HTTP.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from datetime import datetime
from typing import Final, Protocol
from zoneinfo import ZoneInfo

from ..base.quoting import escape_surrogates
from ..errors import (
    HeroctlError,
    LockLost,
    NotApplied,
    OutcomeUnknown,
    Unreachable,
)
from ..locks.lock import Lock
from ..state.tasks import LOCK
from ..values.tasks import TaskRun, TaskRunState
from .scheduling import Holder, Plan

_ASK_S: Final = 1.0

log = logging.getLogger("heroctl.tasks")


class Desk(Protocol):
    """Where runs are claimed, and their ends noted; see catalogue/tasks.py."""

    def claim(self, name: str, plan: Plan, holder: Holder) -> TaskRun | None: ...
    def note_end(self, name: str, run: TaskRun, state: TaskRunState, error: str | None) -> None: ...


class ActiveRun:
    """A run of a task that is under way, as its function gets it.

    `due` is the time of the schedule for which it runs, in the zone of the task; of a run by hand
    when it was asked for. `fence` rises with each process that has the task: let who stores
    something refuse a lower one, as `cp.transaction(parts, under=run.lock)` does. `attempt` is 2
    when the first process was lost, and so on.
    """

    def __init__(self, run: TaskRun, zone: str, lock: Lock) -> None:
        self.due = datetime.fromtimestamp(run.due_ms / 1000, ZoneInfo(zone))
        self.fence = run.fence
        self.attempt = run.attempt
        self.lock = lock

    def check(self) -> None:
        """Raises LockLost when this run has to end, because another process may have the task or it
        took longer than `max_s`: before each step that must not be done twice."""
        self.lock.check()


Work = Callable[[ActiveRun], object]


class TaskRunner:
    """Runs one task, one run after the other, each in a thread of its own."""

    def __init__(
        self, name: str, work: Work, plan: Plan, max_s: float | None, desk: Desk, runner: str
    ) -> None:
        """`runner` says to people which process this is."""
        self.lock = LOCK + name  # who has it runs the task
        self._name, self._work, self._plan, self._max_s = name, work, plan, max_s
        self._desk, self._runner = desk, runner
        self._told = ""  # why nothing could be claimed

    def hold(self, lock: Lock) -> None:
        """Does what is due for as long as the lock is held. When it is lost while a run is under
        way this returns when that has ended: only then may this process have the task again."""
        holder = Holder(self._runner, lock.fence)
        while lock.is_held:
            if (run := self._claimed(holder)) is not None:
                self._do(run, lock)
            lock.lost.wait(_ASK_S)

    def _claimed(self, holder: Holder) -> TaskRun | None:
        try:
            run = self._desk.claim(self._name, self._plan, holder)
        except HeroctlError as error:  # it is asked again
            if error.message != self._told:
                log.warning("task %s has to wait: %s", self._name, error)
            self._told = error.message
            return None
        self._told = ""
        return run

    def _do(self, run: TaskRun, lock: Lock) -> None:
        """Has the function run, and notes what became of it."""
        active = ActiveRun(run, self._plan.schedule.timezone, lock)
        ended: list[str | None] = []
        thread = threading.Thread(
            target=self._call, args=(active, ended), name=f"heroctl-task-{self._name}", daemon=True
        )
        log.info("task %s: the run of %s begins, fence %s", self._name, active.due, run.fence)
        thread.start()
        thread.join(None if self._max_s is None else min(self._max_s, threading.TIMEOUT_MAX))
        if thread.is_alive():
            why = f"the run took longer than {self._max_s:g} s"
            lock.lose(why)  # others have the next run; this one may hang for ever
            self._note(run, why, lock)
            thread.join()
        elif ended:
            self._note(run, ended[0], lock)

    def _call(self, active: ActiveRun, ended: list[str | None]) -> None:
        """Adds why the function failed; None: it did its work. Nothing when it ended because the
        task was lost: what becomes of the run is for the next process to say."""
        try:
            self._work(active)
        except BaseException as error:  # of somebody's code, as a cancelled coroutine; on record
            if isinstance(error, LockLost) and not active.lock.is_held:
                log.warning("task %s was lost in the middle of a run", self._name)
                return
            is_ours = isinstance(error, HeroctlError)  # which says what was wrong
            told = str(error) if is_ours else f"{type(error).__name__}: {error}"
            log.exception("task %s failed: %s", self._name, told, exc_info=not is_ours)
            ended.append(escape_surrogates(told))  # It may quote a path that is not UTF-8.
        else:
            ended.append(None)

    def _note(self, run: TaskRun, error: str | None, lock: Lock) -> None:
        """Tries until the cluster knows it. When that can never be, another process has to go on:
        for the cluster this one still runs it."""
        state = TaskRunState.DONE if error is None else TaskRunState.FAILED
        while True:
            try:
                return self._desk.note_end(self._name, run, state, error)
            except (NotApplied, OutcomeUnknown, Unreachable) as fault:
                log.info("the end of task %s is noted later: %s", self._name, fault)
                time.sleep(_ASK_S)
            except HeroctlError as fault:
                log.warning("nobody knows that task %s is %s: %s", self._name, state, fault)
                return lock.lose(fault.message)
