"""Scheduled tasks as callers meet them: claims, runs by hand, pauses, rights."""

from __future__ import annotations

import os
from contextlib import suppress

import pytest

from heroctl_core.base.schedule import Schedule
from heroctl_core.catalogue.access_control.authorization import Actor, Policy, Rule
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.reads import Consistency, Fields
from heroctl_core.catalogue.writes import unwrap_outcome
from heroctl_core.errors import CommandRejected, OutcomeUnknown, RecoveryError
from heroctl_core.state.backups import PAUSED
from heroctl_core.state.extensions import TASKS
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.outcome import Outcome
from heroctl_core.state.tasks import TASK_LOCK_PREFIX
from heroctl_core.tasks.records import TaskRun, TaskRunState
from heroctl_core.tasks.scheduling import TaskHolder, TaskPlan
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator

HOURLY = TaskPlan(Schedule("0 * * * *"))


def holder(catalogue: Catalogue, name: str = "invoices", runner: str = "n1:7") -> TaskHolder:
    """A process that has the task from now on; nobody else has."""
    with suppress(CommandRejected):  # not_found: it is free
        catalogue.locks.drop(TASK_LOCK_PREFIX + name, now=True)
    lock = TakeLock(TASK_LOCK_PREFIX + name, os.urandom(16), runner, 15_000)
    return TaskHolder(runner, unwrap_outcome(catalogue.submit(lock).result()).revision)


@pytest.fixture
def me(catalogue: Catalogue, clock: ManualClock) -> TaskHolder:
    """Has a task that is due."""
    assert catalogue.tasks.claim("invoices", HOURLY, holder(catalogue)) is None
    clock.advance(3600)
    return holder(catalogue)


def run(catalogue: Catalogue, who: TaskHolder) -> TaskRun:
    """The run that begins now, which is done at once."""
    begun = catalogue.tasks.claim("invoices", HOURLY, who)
    assert begun is not None
    catalogue.tasks.record_end("invoices", begun, TaskRunState.DONE, None)
    return begun


def test_a_claim_is_written_before_the_run_begins(catalogue: Catalogue, me: TaskHolder) -> None:
    """Who comes second gets nothing, and what came of it is on record."""
    tasks = catalogue.tasks
    begun = tasks.claim("invoices", HOURLY, me)
    assert begun is not None and tasks.get("invoices").runs == (begun,)
    tasks.record_end("invoices", begun, TaskRunState.FAILED, "x" * 1000)
    assert tasks.claim("invoices", HOURLY, holder(catalogue, runner="n2:9")) is None
    told = tasks.get("invoices").to_json()
    assert (
        told["runs"][0] | {"due_at": "2023-11-14T23:00:00Z", "state": "failed", "error": "x" * 500}
        == told["runs"][0]
    )
    assert told["next_at"] == "2023-11-15T00:00:00Z"


def test_who_knows_an_old_record_claims_nothing(
    catalogue: Catalogue,
    me: TaskHolder,
    replicator: InMemoryReplicator,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Somebody wrote after it was read, or this node was behind."""
    write = replicator.write

    def late(command: bytes, request_id: bytes, timeout_s: float) -> Outcome:
        monkeypatch.undo()
        catalogue.tasks.pause("invoices")
        return write(command, request_id, timeout_s)

    monkeypatch.setattr(replicator, "write", late)
    assert catalogue.tasks.claim("invoices", HOURLY, me) is None
    assert catalogue.tasks.get("invoices").runs == ()


def test_who_slept_while_another_took_the_task_claims_nothing(
    catalogue: Catalogue, me: TaskHolder
) -> None:
    """Also when that one has written nothing yet."""
    other = holder(catalogue, runner="n2:9")
    assert catalogue.tasks.claim("invoices", HOURLY, me) is None
    assert run(catalogue, other).runner == "n2:9"


def test_a_claim_without_an_answer_is_found_again(
    catalogue: Catalogue, me: TaskHolder, replicator: InMemoryReplicator
) -> None:
    """The due time is taken, so its run has to begin."""
    replicator.lose_outcomes()
    with pytest.raises(OutcomeUnknown):
        catalogue.tasks.claim("invoices", HOURLY, me)
    replicator.lose_outcomes(losing=False)
    assert run(catalogue, me).fence == me.fence


def test_a_node_that_is_behind_begins_no_run_again(
    catalogue: Catalogue, me: TaskHolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whoever has the task may have turned to it from the one that knows that the run is over."""
    begun, find = catalogue.tasks.claim("invoices", HOURLY, me), catalogue.reader.find
    assert begun is not None
    behind = find(TASKS, "invoices", "stale")
    catalogue.tasks.record_end("invoices", begun, TaskRunState.DONE, None)

    def late(kind: str, key: str, consistency: Consistency) -> Fields | None:
        return behind if consistency == "stale" else find(kind, key, consistency)

    monkeypatch.setattr(catalogue.reader, "find", late)
    assert catalogue.tasks.claim("invoices", HOURLY, me) is None


def test_nothing_runs_in_a_cluster_that_is_paused(catalogue: Catalogue, me: TaskHolder) -> None:
    """Who asks for a run hears it at once, and does not wait for ever."""
    catalogue.backups.change(PAUSED, lambda _: {})
    assert catalogue.tasks.claim("invoices", HOURLY, me) is None
    with pytest.raises(RecoveryError, match="the cluster has been paused") as refused:
        catalogue.tasks.run("invoices")
    assert "heroctl cluster resume" in str(refused.value.hint)


def test_people_pause_a_task_and_run_it_by_hand(
    catalogue: Catalogue, me: TaskHolder, clock: ManualClock
) -> None:
    """Who did it is on record, and there is a way back."""
    tasks, ann = catalogue.tasks, Actor("ann", operator=True)
    tasks.pause("invoices", actor=ann)
    assert tasks.get("invoices").paused_by == "ann"
    assert tasks.claim("invoices", HOURLY, me) is None
    for _ in "ab":
        tasks.run("invoices", actor=ann)  # somebody could not wait
    assert [run.by for run in tasks.get("invoices").runs] == ["ann"]
    run(catalogue, me)
    for _ in "ab":
        tasks.resume("invoices", actor=ann)
    assert tasks.claim("invoices", HOURLY, me) is None
    clock.advance(3600)
    assert tasks.claim("invoices", HOURLY, holder(catalogue)) is not None
    with pytest.raises(CommandRejected, match="held by n1:7"):
        tasks.delete("invoices")
    catalogue.locks.drop(TASK_LOCK_PREFIX + "invoices", now=True)
    tasks.delete("invoices")
    assert tasks.list() == []


def test_rights_are_those_of_the_task(catalogue: Catalogue, me: TaskHolder) -> None:
    """By its name, as with every other resource."""
    rules = (Rule("task", "mail*", ("write",)), Rule("task", "*", ("list",)))
    runner, tasks = Actor("runner", (Policy("p", rules),)), catalogue.tasks
    assert tasks.claim("mails", HOURLY, holder(catalogue, "mails"), actor=runner) is None
    for denied in (tasks.run, tasks.pause, tasks.resume, tasks.delete, tasks.get):
        with pytest.raises(CommandRejected, match="runner may not") as refusal:
            denied("invoices", actor=runner)
        assert refusal.value.reason == "denied"
    assert [task.name for task in tasks.list(actor=runner)] == ["invoices", "mails"]
    with pytest.raises(CommandRejected, match="task nobody does not exist"):
        tasks.run("nobody")
