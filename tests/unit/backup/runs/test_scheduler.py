"""Tests for what wakes the threads that take and upload backups."""

import threading
from contextlib import closing
from itertools import count
from unittest.mock import Mock

import pytest

from heroctl_core.backup.runs import scheduler as scheduler_module
from heroctl_core.backup.runs.scheduler import DestinationTasks, Scheduler
from heroctl_core.services.backup_records.backup_records import Run, RunState
from tests.harness.backups.timers import disable_backup_timers
from tests.harness.polling import DEADLINE_S, wait


@pytest.fixture
def task():
    return Mock()


@pytest.fixture
def scheduler(node, task, monkeypatch):
    """Yield a scheduler that has yet to start, and whose planner only counts its rounds."""
    disable_backup_timers(monkeypatch)
    monkeypatch.setattr(node.planner, "run_due", Mock())
    destinations = [DestinationTasks("far", [task])]
    with closing(Scheduler(node.planner, destinations, threading.Event(), node.tally)) as scheduler:
        yield scheduler


def test_each_run_is_noticed_once_and_a_requested_one_comes_first(node):
    assert node.planner.notice_new_run() is None
    saved = Run(1000, 1000, "memory", "m1", by_hand=True, state=RunState.DONE)
    node.backups._put_run(saved)
    assert node.planner.notice_new_run() == saved
    assert node.planner.notice_new_run() is None
    requested = Run(2000, 2000, "", "", by_hand=True, state=RunState.REQUESTED)
    node.backups._put_run(requested)
    node.backups._put_run(Run(3000, 3000, "memory", "m1", by_hand=True, state=RunState.DONE))
    assert node.planner.notice_new_run() == requested


def test_idle_planner_does_not_poll_between_its_rounds(node, scheduler, monkeypatch):
    monkeypatch.setattr(scheduler_module, "_INTERVAL_S", 0.005)
    monkeypatch.setattr(node.planner, "notice_new_run", Mock(return_value=None))
    scheduler.start()
    wait(lambda: node.planner.run_due.call_count >= 3)
    assert node.planner.notice_new_run.call_count <= 1


def test_constant_changes_of_records_do_not_postpone_a_round(node, scheduler, monkeypatch):
    numbers = count()

    def change_record():
        node.backups._put_run(Run(next(numbers), 1, "memory", "m1", state=RunState.DONE))

    monkeypatch.setattr(scheduler_module, "_INTERVAL_S", 0.005)
    monkeypatch.setattr(node.planner, "notice_new_run", change_record)
    scheduler.start()
    wait(lambda: node.planner.run_due.call_count >= 3)


def test_opening_and_closing_each_wake_the_uploads(scheduler, task, monkeypatch):
    monkeypatch.setattr(scheduler_module, "_HURRIED_INTERVAL_S", 10 * DEADLINE_S)
    scheduler.start()
    wait(lambda: task.call_count == 1)
    scheduler.hurry(DEADLINE_S)
    wait(lambda: task.call_count == 2)
    scheduler.hurry(DEADLINE_S, is_closing=True)
    wait(lambda: task.call_count == 3)
