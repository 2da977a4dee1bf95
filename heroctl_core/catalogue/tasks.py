"""Scheduled tasks: what the cluster remembers of them, and the claims of who has one.

A process that holds the lock of a task asks here every second what to do (`claim`), and tells what
came of it (`note_end`). It may be this node or a client of one: rights, rows and clock are those of
the node.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from .. import limits
from ..base.codec import NotCanonical, unpack
from ..base.formatting import as_last_argument
from ..errors import CommandRejected, OutcomeUnknown, RecoveryError
from ..raft.interface import Replicator
from ..state.commands import DeleteTask, NoteTask, PutTask
from ..state.extensions import TASKS
from ..state.rows import LOCKS
from ..state.tasks import LOCK
from ..tasks.records import Record
from ..values.rows import Written
from ..values.tasks import Task as Task
from ..values.tasks import TaskRun, TaskRunState
from ..values.value import value_of
from .access_control.authorization import OPERATOR, Actor, check_actor
from .reads import Consistency, Fields, Reader
from .resources.base import Resource
from .values import check_new_name, invalid
from .writes import Writer, new_request_id, own_id, parse_request_id, writing

if TYPE_CHECKING:
    from ..tasks.scheduling import Holder, Plan

ERROR_CHARACTERS: Final = 500
_UNREADABLE: Final[str | None] = "its record cannot be decoded by this release"
_TRIES_MAX: Final = 5  # others may write the same record


class Tasks(Resource[Task]):
    """Gets and lists tasks, runs them by hand, pauses and forgets them. Any thread."""

    noun = right = "task"
    table, deletion, value = TASKS, DeleteTask, Task
    collection = "tasks"

    def __init__(self, writer: Writer, reader: Reader, replicator: Replicator) -> None:
        super().__init__(writer, reader)
        self._replicator = replicator
        # The table's fingerprint, and the task that each (name, row) was decoded to.
        self._here: tuple[int, dict[tuple[str, bytes], Task]] = (0, {})

    def here(self) -> tuple[Task, ...]:
        """All tasks as this node has them, without their processes. For its alerts and metrics:
        they ask every few seconds, so only rows that have changed are decoded again."""
        fingerprint, (known_fingerprint, tasks) = self._reader.fingerprint(self.table), self._here
        if fingerprint != known_fingerprint:
            rows = self._reader.view("stale").by_name(self.table)
            tasks = {row: tasks.get(row) or self.of_bytes(*row) for row in rows}
            self._here = fingerprint, tasks
        return tuple(tasks.values())

    @writing
    def run(
        self, name: str, *, request_id: bytes | str | None = None, actor: Actor = OPERATOR
    ) -> TaskRun:
        """The run by hand that was asked for, or that waits already. It begins as soon as some
        process has the task and no other run is under way, also while the task is paused.
        RecoveryError while the cluster is. The last ten requests of a task are known: under the
        same `request_id` one gets the run for which it asked first."""
        from ..tasks.scheduling import requested  # croniter, only where there are tasks

        check_actor(actor)
        if self._replicator.machine.is_paused:
            raise RecoveryError(
                "the cluster is paused since its restore: no task runs",
                hint="when all is as it should be: heroctl cluster resume",
            )
        request_id = new_request_id() if request_id is None else parse_request_id(request_id)
        now_ms, known_id = self._reader.clock_ms(), own_id(request_id, actor)
        try:
            record = self._change(
                name, lambda record: requested(record, actor.name, now_ms, known_id), actor
            )
        except OutcomeUnknown as error:
            error.request_id = request_id  # not that of the last write of the record
            raise
        if (run := record.asked_by(known_id)) is None:
            told = f"task {name} ran, and ten times since then: what became of it is forgotten"
            raise CommandRejected("request_expired", told)
        return run

    @writing
    def pause(self, name: str, *, actor: Actor = OPERATOR) -> None:
        """From now on no run begins by schedule, until `resume`. One that is under way goes on."""
        self._change(name, lambda record: replace(record, paused_by=actor.name), actor)

    @writing
    def resume(self, name: str, *, actor: Actor = OPERATOR) -> None:
        """The next due time has its run again. Those of meanwhile are not made up for."""
        from ..tasks.scheduling import resumed  # croniter, only where there are tasks

        def change(record: Record) -> Record:
            is_paused = record.paused_by is not None
            return resumed(record, self._reader.clock_ms()) if is_paused else record

        self._change(name, change, actor)

    @writing
    def delete(
        self,
        name: str,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Forgets a task. CommandRejected conflict while some process has it: that would make it
        anew within a second."""
        self._check("delete", name, expect, actor)
        if holder := self._holder(name):
            raise CommandRejected(
                "conflict",
                f"task {name} is held by {holder}, which would make it anew",
                hint="stop the processes that have it, or: "
                f"heroctl task pause {as_last_argument(name)}",
            )
        return super().delete(name, expect=expect, request_id=request_id, actor=actor)

    def claim(
        self, name: str, plan: Plan, holder: Holder, *, actor: Actor = OPERATOR
    ) -> TaskRun | None:
        """The run that begins now; None: none does. For the process that holds the task's lock, to
        ask about every second while it runs nothing. Fails as every write; when the outcome was
        unknown the next call tells it."""
        from ..tasks.scheduling import decided  # croniter, only where there are tasks

        self._check("write", name, None, actor)
        status, machine = self._replicator.status(), self._replicator.machine
        if status.fencing != "serving" or machine.is_paused:
            return None
        row = self._reader.find(self.table, name, "stale")
        before = None if row is None else _record_of(name, row)
        record = decided(before, plan, holder, self._reader.clock_ms(), machine.epoch)
        if record != before:
            if row is None:
                check_new_name(self.noun, name)
                _check_room(machine.count(self.table))
            expect = 0 if row is None else row["revision"]
            note = NoteTask(name, _encode_record(name, record), expect, holder.fence)
            try:
                self._write(note, actor, None)
            except CommandRejected as error:
                if error.reason != "conflict":
                    raise
                # This node was behind, or the lock is somebody else's.
                self._reader.barrier("linearizable")
                return None
        elif record.begun_by(holder.fence) is not None:
            # The answer to an earlier claim got lost. Or the run is over, and this node is behind.
            row = self._reader.find(self.table, name, "linearizable")
            if row is None:
                return None
            record = _record_of(name, row)
        return record.begun_by(holder.fence)

    def note_end(
        self,
        name: str,
        run: TaskRun,
        state: TaskRunState,
        error: str | None,
        *,
        actor: Actor = OPERATOR,
    ) -> None:
        """Notes what became of a run that was claimed, also when its process has lost the task
        meanwhile. Fails as every write, and may be repeated."""
        from ..tasks.scheduling import ended  # croniter, only where there are tasks

        now_ms, told = (
            self._reader.clock_ms(),
            error and error[:ERROR_CHARACTERS],
        )
        over = replace(run, state=state, ended_ms=now_ms, error=told)
        self._change(name, lambda record: ended(record, over), actor, NoteTask)

    def _change(
        self,
        name: str,
        change: Callable[[Record], Record],
        actor: Actor,
        command: type[PutTask | NoteTask] = PutTask,
    ) -> Record:
        """Writes what `change` makes of the record; it is called again when somebody else was
        faster. CommandRejected not_found for a task that no process ever had."""
        self._check("write", name, None, actor)
        for attempt in range(1, _TRIES_MAX + 1):
            row = self._reader.find(self.table, name, "linearizable")
            if row is None:
                raise CommandRejected("not_found", f"task {name} does not exist")
            before = _record_of(name, row)
            if (record := change(before)) == before:
                break
            try:
                self._write(
                    command(name, _encode_record(name, record), row["revision"]), actor, None
                )
                break
            except CommandRejected as error:
                if error.reason != "conflict" or attempt == _TRIES_MAX:
                    raise
        return record

    def _completed(self, found: builtins.list[Task], _: Consistency) -> builtins.list[Task]:
        """With the processes that have them."""
        return [replace(task, process=self._holder(task.name)) for task in found]

    def _holder(self, name: str) -> str | None:
        row = self._replicator.machine.get(LOCKS, LOCK + name)
        return None if row is None else str(unpack(row)["holder"])

    def of_row(self, name: str, fields: Fields) -> Task:
        """The value of a decoded row."""
        from ..tasks.scheduling import find_problem, next_ms  # croniter, only where there are tasks

        try:
            record = _record_of(name, fields)
        except CommandRejected:
            record, problem = Record("", "", 0, 0), _UNREADABLE
        else:
            problem = find_problem(record)
        kept = {
            field: getattr(record, field)
            for field in ("cron", "zone", "paused_by", "done_ms", "runs")
        }
        due = {"next_ms": None if problem else next_ms(record), "problem": problem}
        return value_of(Task, {**fields, **kept, **due, "name": name, "process": None})


def _record_of(name: str, row: Fields) -> Record:
    try:
        return Record.of_bytes(row["record"])
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandRejected(
            "invalid",
            f"task {name}: {_UNREADABLE}",
            hint=f"upgrade this node, or: heroctl task delete {as_last_argument(name)}",
        ) from error


def _check_room(count: int) -> None:
    if count >= limits.TASKS:
        raise CommandRejected(
            "too_large",
            f"the cluster has {count} tasks, the limit is {limits.TASKS}",
            hint="delete tasks that are no longer needed: heroctl task list",
        )


def _encode_record(name: str, record: Record) -> bytes:
    try:
        return record.to_bytes()
    except NotCanonical as error:
        raise invalid(f"task {name}: {error}") from error
