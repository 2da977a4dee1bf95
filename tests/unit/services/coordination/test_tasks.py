"""Scheduled tasks in the catalog: claims, manual runs, pauses and permissions."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace

import pytest

from heroctl_core.base.schedule import Schedule
from heroctl_core.errors import CommandRejected, OutcomeUnknown, RecoveryError
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.reads import LOCAL, Consistency, Fields
from heroctl_core.services.writes import unwrap_outcome
from heroctl_core.state.backups import PAUSED
from heroctl_core.state.extensions import TASKS
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.names import TASK_LOCK_PREFIX
from heroctl_core.state.outcome import Outcome
from heroctl_core.tasks.scheduling import TaskHolder, TaskPlan
from heroctl_core.values.tasks import TaskRun, TaskRunState
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator

HOURLY = TaskPlan(Schedule("0 * * * *"))


def take_over(catalogue: Catalogue, name: str = "invoices", runner: str = "n1:7") -> TaskHolder:
    """Acquire the task's lock for `runner`, breaking it first if it is held."""
    with suppress(CommandRejected):  # The lock may already be free.
        catalogue.locks.drop(TASK_LOCK_PREFIX + name, now=True)
    lock = TakeLock(TASK_LOCK_PREFIX + name, os.urandom(16), runner, 15_000)
    return TaskHolder(runner, unwrap_outcome(catalogue.submit(lock).result()).revision)


@pytest.fixture
def owner(catalogue: Catalogue, clock: ManualClock) -> TaskHolder:
    """Return the holder of a task that is due."""
    assert catalogue.tasks._claim("invoices", HOURLY, take_over(catalogue)) is None
    clock.advance(3600)
    return take_over(catalogue)


def claim_and_finish(catalogue: Catalogue, holder: TaskHolder) -> TaskRun:
    """Claim the next run, record it as done, and return it."""
    claimed = catalogue.tasks._claim("invoices", HOURLY, holder)
    assert claimed is not None
    catalogue.tasks._record_end("invoices", claimed, TaskRunState.DONE, None)
    return claimed


def test_claim_and_result_are_recorded_and_not_repeated(
    catalogue: Catalogue, owner: TaskHolder
) -> None:
    tasks = catalogue.tasks
    claimed = tasks._claim("invoices", HOURLY, owner)
    assert claimed is not None and tasks.get("invoices").runs == (claimed,)
    tasks._record_end("invoices", claimed, TaskRunState.FAILED, "x" * 1000)
    assert tasks._claim("invoices", HOURLY, take_over(catalogue, runner="n2:9")) is None
    task_json = tasks.get("invoices").to_json()
    assert (
        task_json["runs"][0]
        | {"due_at": "2023-11-14T23:00:00Z", "state": "failed", "error": "x" * 500}
        == task_json["runs"][0]
    )
    assert task_json["next_at"] == "2023-11-15T00:00:00Z"


def test_error_from_an_older_client_is_redacted_before_it_is_truncated(
    catalogue: Catalogue, owner: TaskHolder
) -> None:
    claimed = catalogue.tasks._claim("invoices", HOURLY, owner)
    assert claimed is not None
    error = f"redis://:{'x' * 1000}@cache"
    catalogue.tasks._record_end("invoices", claimed, TaskRunState.FAILED, error)
    assert catalogue.tasks.get("invoices").runs[0].error == "redis://(hidden)@cache"


def test_claim_based_on_an_outdated_record_gets_no_run(
    catalogue: Catalogue,
    owner: TaskHolder,
    replicator: InMemoryReplicator,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    write = replicator.write

    def write_after_a_pause(command: bytes, request_id: bytes, timeout_s: float) -> Outcome:
        monkeypatch.undo()
        catalogue.tasks.pause("invoices")
        return write(command, request_id, timeout_s)

    monkeypatch.setattr(replicator, "write", write_after_a_pause)
    assert catalogue.tasks._claim("invoices", HOURLY, owner) is None
    assert catalogue.tasks.get("invoices").runs == ()


def test_former_holder_cannot_claim(catalogue: Catalogue, owner: TaskHolder) -> None:
    """This holds even before the new holder has written anything."""
    other = take_over(catalogue, runner="n2:9")
    assert catalogue.tasks._claim("invoices", HOURLY, owner) is None
    assert claim_and_finish(catalogue, other).runner == "n2:9"


def test_claim_with_a_lost_outcome_is_recovered(
    catalogue: Catalogue, owner: TaskHolder, replicator: InMemoryReplicator
) -> None:
    """The due time is already claimed, so its run must still start."""
    replicator.lose_outcomes()
    with pytest.raises(OutcomeUnknown):
        catalogue.tasks._claim("invoices", HOURLY, owner)
    replicator.lose_outcomes(losing=False)
    assert claim_and_finish(catalogue, owner).fence == owner.fence


def test_lagging_node_does_not_restart_a_finished_run(
    catalogue: Catalogue, owner: TaskHolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The holder may have switched to it from a node that knows that the run ended."""
    claimed = catalogue.tasks._claim("invoices", HOURLY, owner)
    find = catalogue.reader.find
    assert claimed is not None
    behind = find(TASKS, "invoices", "stale")
    catalogue.tasks._record_end("invoices", claimed, TaskRunState.DONE, None)

    def find_lagging(kind: str, key: str, consistency: Consistency) -> Fields | None:
        return behind if consistency is LOCAL else find(kind, key, consistency)

    monkeypatch.setattr(catalogue.reader, "find", find_lagging)
    assert catalogue.tasks._claim("invoices", HOURLY, owner) is None


def test_no_task_runs_in_a_paused_cluster(catalogue: Catalogue, owner: TaskHolder) -> None:
    """A manual run fails immediately instead of waiting forever."""
    catalogue.backups._change(PAUSED, lambda _: {})
    assert catalogue.tasks._claim("invoices", HOURLY, owner) is None
    with pytest.raises(RecoveryError, match="the cluster has been paused") as refused:
        catalogue.tasks.run("invoices")
    assert "heroctl cluster resume" in str(refused.value.hint)


def test_task_can_be_paused_run_manually_resumed_and_deleted(
    catalogue: Catalogue, owner: TaskHolder, clock: ManualClock
) -> None:
    tasks = catalogue.tasks
    ann = Actor("ann", operator=True)
    tasks.pause("invoices", actor=ann)
    assert tasks.get("invoices").paused_by == "ann"
    assert tasks._claim("invoices", HOURLY, owner) is None
    for _ in "ab":
        tasks.run("invoices", actor=ann)  # The second request adds no run.
    assert [run.by for run in tasks.get("invoices").runs] == ["ann"]
    claim_and_finish(catalogue, owner)
    for _ in "ab":
        tasks.resume("invoices", actor=ann)
    assert tasks._claim("invoices", HOURLY, owner) is None
    clock.advance(3600)
    assert tasks._claim("invoices", HOURLY, take_over(catalogue)) is not None
    with pytest.raises(CommandRejected, match="held by n1:7"):
        tasks.delete("invoices")
    catalogue.locks.drop(TASK_LOCK_PREFIX + "invoices", now=True)
    tasks.delete("invoices")
    assert tasks.list() == []


def test_task_operations_are_authorized_by_task_name(
    catalogue: Catalogue, owner: TaskHolder
) -> None:
    rules = (Rule("task", "mail*", ("write",)), Rule("task", "*", ("list",)))
    runner = Actor("runner", (Policy("p", rules),))
    tasks = catalogue.tasks
    assert tasks._claim("mails", HOURLY, take_over(catalogue, "mails"), actor=runner) is None
    for denied in (tasks.run, tasks.pause, tasks.resume, tasks.delete, tasks.get):
        with pytest.raises(CommandRejected, match="runner may not") as refusal:
            denied("invoices", actor=runner)
        assert refusal.value.reason == "denied"
    assert [task.name for task in tasks.list(actor=runner)] == ["invoices", "mails"]
    with pytest.raises(CommandRejected, match="task nobody does not exist"):
        tasks.run("nobody")


def test_no_task_runs_in_an_unconfirmed_cluster(catalogue, owner, replicator, monkeypatch):
    status = replace(replicator.status(), fencing="unconfirmed")
    monkeypatch.setattr(replicator, "status", lambda: status)
    assert catalogue.tasks._plan_claim("invoices", HOURLY, owner) is None
    assert catalogue.tasks._claim("invoices", HOURLY, owner) is None


def test_holder_is_not_idle_after_the_outcome_of_its_claim_was_lost(catalogue, owner, replicator):
    replicator.lose_outcomes()
    with pytest.raises(OutcomeUnknown):
        catalogue.tasks._claim("invoices", HOURLY, owner)
    replicator.lose_outcomes(losing=False)
    assert catalogue.tasks._plan_claim("invoices", HOURLY, owner) == 0
    assert catalogue.tasks._measure_idle("invoices", HOURLY, owner) is None
