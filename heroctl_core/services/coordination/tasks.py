"""The records of scheduled tasks, and the calls that claim and finish their runs.

The process that holds a task's lock calls `_claim` for each run and reports its result with
`_record_end`. That process may be this node or a client. Either way, the node's permissions, rows
and clock apply.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable
from dataclasses import replace
from time import monotonic, sleep
from typing import TYPE_CHECKING, Final

from ... import limits
from ...base.codec import NotCanonical, unpack
from ...base.formatting import quote_last_argument
from ...base.redaction import HIDDEN, redact_excerpt
from ...errors import CommandRejected, OutcomeUnknown, RecoveryError
from ...raft.interface import Replicator
from ...state.commands import DeleteTask, NoteTask, PutTask
from ...state.names import TASK_LOCK_PREFIX
from ...state.rows import LOCKS
from ...tasks.records import TaskRecord
from ...tasks.waiting import POLL_INTERVAL_S, RunWaiter
from ...values.rows import Written
from ...values.tasks import Task as Task
from ...values.tasks import TaskRun, TaskRunState
from ...values.value import build_row_value
from ..access_control.authorization import OPERATOR, Actor, check_actor_type
from ..backup_records.last_loss import read_last_loss
from ..reads import LOCAL, Consistency, Fields, StateReader
from ..resources.base import Resource
from ..values import check_new_name, invalid_input
from ..writes import (
    CommandWriter,
    document_write,
    new_request_id,
    parse_request_id,
    scope_request_id,
)

if TYPE_CHECKING:
    from ...tasks.scheduling import TaskHolder, TaskPlan

ERROR_CHARACTERS: Final = 500
_UNREADABLE: Final[str | None] = "its record cannot be decoded by this release"
_MAX_ATTEMPTS: Final = 5  # Concurrent writers may update the same record.


class Tasks(Resource[Task], kind="task"):
    """The scheduled tasks: get, list, trigger, pause and delete them. Thread-safe."""

    _deletion = DeleteTask
    _value = Task

    def __init__(self, writer: CommandWriter, reader: StateReader, replicator: Replicator) -> None:
        super().__init__(writer, reader)
        self._replicator = replicator
        # The table's fingerprint, and the task that each (name, row) was decoded to.
        self._cache: tuple[int, dict[tuple[str, bytes], Task]] = (0, {})

    def _list_local(self) -> tuple[Task, ...]:
        """Return all tasks from this node's local state, without their `process` field.

        Alerts and metrics call this every few seconds, so only changed rows are decoded again.
        """
        fingerprint = self._reader.fingerprint(self._table)
        (known_fingerprint, tasks) = self._cache
        if fingerprint != known_fingerprint:
            rows = self._reader.view(LOCAL).by_name(self._table)
            tasks = {row: tasks.get(row) or self._decode_row(*row) for row in rows}
            self._cache = fingerprint, tasks
        return tuple(tasks.values())

    @document_write
    def run(
        self,
        name: str,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> TaskRun:
        """Request a manual run of a task.

        The run starts as soon as a process holds the task and no other run is in progress, even if
        the task is paused.

        Args:
            name: The name of the task.
            expect: The revision that the task must have, or None for any.
            request_id: An idempotency key. A repeated request returns its original run, as long as
                it is among the task's last ten requests.
            actor: The caller whose permissions are checked.

        Returns:
            The requested run, or the manual run that was already waiting.

        Raises:
            RecoveryError: The cluster is paused after a restore.
        """
        from ...tasks.scheduling import request_manual_run  # Loads croniter.

        check_actor_type(actor)
        if self._replicator.machine.is_paused:
            raise RecoveryError(
                "the cluster has been paused since its restore, so no task can run",
                hint="after checking the restored state, run: heroctl cluster resume",
            )
        request_id = new_request_id() if request_id is None else parse_request_id(request_id)
        now_ms = self._reader.clock_ms()
        known_id = scope_request_id(request_id, actor)
        try:
            record = self._update_task_record(
                name,
                lambda record: request_manual_run(record, actor.name, now_ms, known_id),
                actor,
                expect=expect,
            )
        except OutcomeUnknown as error:
            error.request_id = request_id  # Report the caller's id, not that of the internal write.
            raise
        if (run := record.find_requested_run(known_id)) is None:
            message = f"task {name} ran, but its result is no longer among the last ten runs"
            raise CommandRejected("request_expired", message)
        return _redact_run(name, run, actor)

    def run_and_wait(
        self, name: str, *, timeout_s: float = 60.0, actor: Actor = OPERATOR
    ) -> TaskRun:
        """Run a task now, in the process that holds it, and wait for the result.

        The wait includes retries. A task that was declared a moment ago gets five seconds to
        appear in the cluster.

        Args:
            name: The name of the task.
            timeout_s: How long to wait for the result.
            actor: The caller whose permissions are checked.

        Returns:
            The last attempt. A failure does not raise, so check its `state` and `error`.

        Raises:
            NotFound: The task does not exist.
            Denied: The caller may not read and write the task.
            OutcomeUnknown: The run has not finished within `timeout_s`. It is not cancelled.
        """
        waiter = RunWaiter(timeout_s, monotonic())
        requested = None
        while requested is None:
            try:
                requested = self.run(name, actor=actor)
            except CommandRejected as error:
                if not waiter.may_still_register(error, monotonic()):
                    raise
                sleep(POLL_INTERVAL_S)
        while not (
            result := waiter.find_result(self.get(name, actor=actor), requested, monotonic())
        ):
            sleep(POLL_INTERVAL_S)
        return result

    @document_write
    def pause(self, name: str, *, expect: int | None = None, actor: Actor = OPERATOR) -> None:
        """Stop starting scheduled runs of a task until `resume`. A run in progress continues.

        Args:
            name: The name of the task.
            expect: The revision that the task must have, or None for any.
            actor: The caller whose permissions are checked.
        """
        self._update_task_record(
            name, lambda record: replace(record, paused_by=actor.name), actor, expect=expect
        )

    @document_write
    def resume(self, name: str, *, expect: int | None = None, actor: Actor = OPERATOR) -> None:
        """Resume a paused task. Runs that were due during the pause are skipped.

        Args:
            name: The name of the task.
            expect: The revision that the task must have, or None for any.
            actor: The caller whose permissions are checked.
        """
        from ...tasks.scheduling import resume_schedule  # Loads croniter.

        def resume_if_paused(record: TaskRecord) -> TaskRecord:
            is_paused = record.paused_by is not None
            return resume_schedule(record, self._reader.clock_ms()) if is_paused else record

        self._update_task_record(name, resume_if_paused, actor, expect=expect)

    @document_write
    def delete(
        self,
        name: str,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Delete a task and its run history.

        Args:
            name: The name of the task.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.

        Raises:
            Conflict: A process holds the task and would recreate it within a second.
        """
        self._authorize_and_validate_write("delete", name, expect, actor)
        if holder := self._find_task_lock_holder(name):
            if actor._is_read_denied("task", name):
                holder = HIDDEN
            raise CommandRejected(
                "conflict",
                f"task {name} is held by {holder}, which would recreate it",
                hint="stop the processes that register it, or run: "
                f"heroctl task pause {quote_last_argument(name)}",
            )
        return super().delete(name, expect=expect, request_id=request_id, actor=actor)

    def _plan_claim(self, name: str, plan: TaskPlan, holder: TaskHolder) -> float | None:
        """Return 0 if a holder in this process should call `_claim` now, or None if it is idle."""
        if not self._may_start_runs():
            return None
        row = self._reader.find(self._table, name, LOCAL)
        if row is None:
            return 0.0
        record = _decode_task_record(name, row)
        return 0.0 if self._needs_claim(record, plan, holder, self._reader.clock_ms()) else None

    def _may_start_runs(self) -> bool:
        is_serving = self._replicator.status().fencing == "serving"
        return is_serving and not self._replicator.machine.is_paused

    def _needs_claim(
        self, record: TaskRecord, plan: TaskPlan, holder: TaskHolder, now_ms: int
    ) -> bool:
        has_work = self._decide_next_run(record, plan, holder, now_ms) != record
        return has_work or record.find_active_run(holder.fence) is not None

    def _claim(
        self, name: str, plan: TaskPlan, holder: TaskHolder, *, actor: Actor = OPERATOR
    ) -> TaskRun | None:
        """Claim and return the next due run, if any, for the process that holds the task's lock.

        The holder calls this whenever a run may be due. It fails like any other write. After
        OutcomeUnknown, the next call returns the run if it was claimed.
        """
        self._authorize_and_validate_write("write", name, None, actor)
        if not self._may_start_runs():
            return None
        row = self._reader.find(self._table, name, LOCAL)
        before = None if row is None else _decode_task_record(name, row)
        record = self._decide_next_run(before, plan, holder, self._reader.clock_ms())
        if record != before:
            if row is None:
                check_new_name(self._noun, name)
                _check_task_limit(self._replicator.machine.count(self._table))
            expect = 0 if row is None else row["revision"]
            note = NoteTask(name, _encode_task_record(name, record), expect, holder.fence)
            try:
                self._write(note, actor, None)
            except CommandRejected as error:
                if error.reason != "conflict":
                    raise
                # This node was behind, or another process holds the lock.
                self._reader.wait_for_barrier("linearizable")
                return None
        elif record.find_active_run(holder.fence) is not None:
            # Either the response to an earlier claim was lost, or the run has ended and this node
            # is behind.
            row = self._reader.find(self._table, name, "linearizable")
            if row is None:
                return None
            record = _decode_task_record(name, row)
        run = record.find_active_run(holder.fence)
        return None if run is None else _redact_run(name, run, actor)

    def _measure_idle(
        self, name: str, plan: TaskPlan, holder: TaskHolder, *, actor: Actor = OPERATOR
    ) -> tuple[int, float] | None:
        """Return a task's revision, and how long its holder can wait before polling again.

        Returns None if the holder must keep calling `_claim`, as it must unless `actor` may watch
        the task for changes.
        """
        from ...tasks.scheduling import compute_idle_s  # Loads croniter.

        self._authorize_and_validate_write("write", name, None, actor)
        row = self._reader.find(self._table, name, LOCAL)
        now_ms = self._reader.clock_ms()
        if row is None or not actor.may_see(self._right, name):
            return None
        record = _decode_task_record(name, row)
        if self._needs_claim(record, plan, holder, now_ms):
            return None
        return row["revision"], compute_idle_s(record, now_ms)

    def _decide_next_run(
        self, record: TaskRecord | None, plan: TaskPlan, holder: TaskHolder, now_ms: int
    ) -> TaskRecord:
        from ...tasks.scheduling import claim_next_run  # Loads croniter.

        machine = self._replicator.machine
        epoch = machine.epoch
        is_restored = record is not None and record.epoch != epoch
        loss = read_last_loss(machine) if is_restored else None
        return claim_next_run(record, plan, holder, now_ms, epoch, loss)

    def _record_end(
        self,
        name: str,
        run: TaskRun,
        state: TaskRunState,
        error: str | None,
        *,
        actor: Actor = OPERATOR,
    ) -> None:
        """Record the result of a claimed run, even if its process has since lost the task.

        This fails like any other write, and is safe to retry. A long `error` is truncated.
        """
        from ...tasks.scheduling import record_run_result  # Loads croniter.

        now_ms = self._reader.clock_ms()
        short_error = error and redact_excerpt(error)[:ERROR_CHARACTERS]
        finished = replace(run, state=state, ended_ms=now_ms, error=short_error)
        self._update_task_record(
            name, lambda record: record_run_result(record, finished), actor, NoteTask
        )

    def _record_stopping(self, name: str, run: TaskRun, *, actor: Actor = OPERATOR) -> None:
        """Record that the process of a claimed run is closing. This is safe to retry."""
        from ...tasks.scheduling import record_shutdown  # Loads croniter.

        self._update_task_record(
            name, lambda record: record_shutdown(record, run.fence), actor, NoteTask
        )

    def _update_task_record(
        self,
        name: str,
        change: Callable[[TaskRecord], TaskRecord],
        actor: Actor,
        command: type[PutTask | NoteTask] = PutTask,
        expect: int | None = None,
    ) -> TaskRecord:
        """Update a task's record with `change`, retrying after concurrent writes.

        Raises:
            NotFound: No process has ever registered the task.
            Conflict: The record would change, but it is not at the revision `expect`.
        """
        self._authorize_and_validate_write("write", name, expect, actor)
        for attempt in range(1, _MAX_ATTEMPTS + 1):
            row = self._reader.find(self._table, name, "linearizable")
            if row is None:
                raise CommandRejected("not_found", f"task {name} does not exist")
            before = _decode_task_record(name, row)
            if (record := change(before)) == before:
                if command is PutTask:  # This may repeat a write that is not uploaded yet.
                    self._writer.wait_for_backup()
                break
            try:
                revision = row["revision"] if expect is None else expect
                self._write(command(name, _encode_task_record(name, record), revision), actor, None)
                break
            except CommandRejected as error:
                if error.reason != "conflict" or expect is not None or attempt == _MAX_ATTEMPTS:
                    raise
        return record

    def _add_unstored_fields(
        self, tasks: builtins.list[Task], _: Consistency
    ) -> builtins.list[Task]:
        """Add the process that currently holds each task."""
        return [replace(task, process=self._find_task_lock_holder(task.name)) for task in tasks]

    def _find_task_lock_holder(self, name: str) -> str | None:
        row = self._replicator.machine.get(LOCKS, TASK_LOCK_PREFIX + name)
        return None if row is None else str(unpack(row)["holder"])

    def _build_value(self, name: str, fields: Fields) -> Task:
        """Build the task called `name` from the decoded `fields` of its row."""
        from ...tasks.scheduling import (  # Loads croniter.
            find_stored_schedule_error,
            get_next_due_ms,
        )

        try:
            record = _decode_task_record(name, fields)
        except CommandRejected:
            record = TaskRecord("", "", 0, 0)
            problem = _UNREADABLE
        else:
            problem = find_stored_schedule_error(record)
        stored = {
            field: getattr(record, field)
            for field in ("cron", "zone", "paused_by", "done_ms", "runs")
        }
        due = {"next_ms": None if problem else get_next_due_ms(record), "problem": problem}
        return build_row_value(Task, {**fields, **stored, **due, "name": name, "process": None})


def _redact_run(name: str, run: TaskRun, actor: Actor) -> TaskRun:
    """Hide the text in a run that a write returns, if the actor must not read the task."""
    if not actor._is_read_denied("task", name):
        return run
    return replace(
        run, runner=run.runner and HIDDEN, by=run.by and HIDDEN, error=run.error and HIDDEN
    )


def _decode_task_record(name: str, row: Fields) -> TaskRecord:
    try:
        return TaskRecord.from_bytes(row["record"])
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandRejected(
            "invalid",
            f"task {name}: {_UNREADABLE}",
            hint=f"upgrade this node, or: heroctl task delete {quote_last_argument(name)}",
        ) from error


def _check_task_limit(count: int) -> None:
    if count >= limits.TASKS:
        raise CommandRejected(
            "too_large",
            f"cannot add a task: the cluster has {count} tasks, the limit is {limits.TASKS}",
            hint="delete tasks that are no longer needed: heroctl task list",
        )


def _encode_task_record(name: str, record: TaskRecord) -> bytes:
    try:
        return record.to_bytes()
    except NotCanonical as error:
        raise invalid_input(f"task {name}: {error}") from error
