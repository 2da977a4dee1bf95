"""The closing pass runs only while `close` waits for it, and after the due snapshot."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

from heroctl_core.backup.runs.due_work import DueWork
from heroctl_core.base.threads.cancellation import raise_if_cancelled
from heroctl_core.errors import NotApplied
from tests.harness.polling import DEADLINE_S


def finish(work):
    until_s = time.monotonic() + DEADLINE_S
    work.finish(lambda: time.monotonic() < until_s)


def test_task_follows_the_planners_round_and_is_cancelled_when_the_wait_ends():
    work = DueWork(is_run_due=lambda: True)
    rounds = work.add_location(Mock())
    steps = []
    work.run_while_finishing(lambda: steps.append("before closing"))
    with ThreadPoolExecutor(1) as pool:
        closing = pool.submit(finish, work)
        assert work.planner_rounds.wakeup.wait(DEADLINE_S)
        with work.planner_rounds.track():
            work.run_while_finishing(lambda: steps.append("during the snapshot"))
        assert rounds.wakeup.wait(DEADLINE_S)

        def outlast_the_wait():
            raise_if_cancelled()
            steps.append("retention")
            with rounds.track():
                pass
            closing.result(DEADLINE_S)
            raise_if_cancelled()
            steps.append("after closing")

        work.run_while_finishing(outlast_the_wait)
    assert steps == ["retention"]


def test_records_that_cannot_be_read_are_reported(caplog):
    DueWork(Mock(side_effect=NotApplied("the engine did not respond"))).warn_if_unfinished()
    assert "cannot check for due backups: the engine did not respond" in caplog.text
