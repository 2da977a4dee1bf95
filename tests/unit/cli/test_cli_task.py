"""heroctl task, with a process that has one."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from types import SimpleNamespace
from typing import Any

import pytest

from heroctl_cli.commands import task
from heroctl_core.client.blocking import calls
from heroctl_core.client.response_parser import ResponseHead
from heroctl_core.client.wire import Answer, ResponseLost
from heroctl_core.locks.election import Election
from heroctl_core.locks.session import LockSession
from heroctl_core.state.tasks import TASK_LOCK_PREFIX
from heroctl_core.tasks.runner import TaskRunner, Work
from heroctl_core.tasks.scheduling import build_plan
from tests.harness.memory_node import ServedNode

Cli = Callable[..., Any]
Begin = Callable[[Work], Election]


@pytest.fixture
def begin(served: ServedNode) -> Iterator[Begin]:
    """Has a process begin to have the task `invoices`, until the test is over."""
    with ExitStack() as until_end:

        def call(work: Work) -> Election:
            session = LockSession(served.node.leases, "batch, pid 7")
            until_end.callback(session.close)
            plan = build_plan("0 3 * * *", "Europe/Berlin", None, "leave")
            runner = TaskRunner("invoices", work, plan, None, served.node.tasks, "batch, pid 7")
            return until_end.enter_context(
                closing(Election(session, TASK_LOCK_PREFIX + "invoices", runner.run_while_held))
            )

        yield call


def known(served: ServedNode) -> None:
    """Returns when the task is there."""
    with served.node.watches.open("tasks/") as watch:
        if not served.node.tasks.list():
            next(iter(watch))


def test_a_run_by_hand_and_what_is_told_of_it(cli: Cli, served: ServedNode, begin: Begin) -> None:
    """The command ends with the run, and its exit code says how that went."""
    assert "no tasks yet" in cli("task", "list").err
    failures = iter([None, ValueError("no such customer")])

    def work(_: object) -> None:
        if (error := next(failures)) is not None:
            raise error

    begin(work)
    known(served)
    done = cli("task", "run", "invoices")
    assert (done.code, done.out) == (0, "task invoices: done\n")
    failed = cli("task", "run", "invoices")
    assert (failed.code, failed.out) == (1, "task invoices: failed\n")
    assert "ended in state failed: ValueError: no such customer" in failed.err
    head, row = cli("task", "list").out.splitlines()
    assert head.split() == ["NAME", "CRON", "ZONE", "NEXT", "LAST", "PROCESS"]
    assert row.startswith("invoices  0 3 * * *  Europe/Berlin  ") and "  failed " in row
    assert row.endswith("batch, pid 7")
    _, newest, first = cli("task", "history", "invoices").out.splitlines()
    assert "local:0" in newest and newest.endswith("ValueError: no such customer")
    assert "  done  " in first


def test_a_pause_has_its_way_back(cli: Cli, served: ServedNode, begin: Begin) -> None:
    begin(lambda _: None)
    known(served)
    paused = cli("task", "pause", "invoices")
    assert (paused.code, "heroctl task resume" in paused.out) == (0, True)
    assert "paused by local:0" in cli("task", "list").out
    assert cli("task", "resume", "invoices").out == "task invoices: resumed\n"
    [told] = json.loads(cli("task", "list", "-o", "json").out)
    assert told["paused_by"] is None


def test_a_task_is_forgotten_once_nobody_has_it(
    cli: Cli, served: ServedNode, begin: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until then it would come back; after that nobody runs it."""
    election = begin(lambda _: None)
    known(served)
    refused = cli("task", "delete", "invoices", "--yes")
    assert refused.code == 14 and "held by batch, pid 7" in refused.err
    election.close()
    monkeypatch.setattr(task, "_START_TIMEOUT_S", 0.0)
    asked = cli("task", "run", "invoices")
    assert asked.code == 4 and "no process serves task invoices" in asked.err
    assert cli("task", "delete", "invoices", "--yes").code == 0
    assert cli("task", "history", "invoices").code == 6


def test_a_run_that_was_broken_off_goes_on(
    cli: Cli, served: ServedNode, begin: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C ends the command alone, and says where to look."""
    may_end = threading.Event()
    begin(lambda _: may_end.wait())
    known(served)

    def interrupt(_: float) -> None:
        raise KeyboardInterrupt

    clock = SimpleNamespace(sleep=interrupt, monotonic=time.monotonic)
    monkeypatch.setattr(task, "time", clock)
    stopped = cli("task", "run", "invoices")
    monkeypatch.undo()
    may_end.set()
    assert stopped.code == 130 and "heroctl task history invoices" in stopped.err


def test_a_run_is_asked_for_once(
    cli: Cli, served: ServedNode, begin: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Asked for again after a lost answer, it could be done twice."""
    begin(lambda _: None)
    known(served)
    answer_of, asked = calls.parse_response, []

    def lose(head: ResponseHead, data: bytes, target: str) -> Answer:
        if not asked:
            asked.append(data)
            raise ResponseLost("connection reset by peer")
        return answer_of(head, data, target)

    monkeypatch.setattr(calls, "parse_response", lose)
    unknown = cli("task", "run", "invoices")
    assert unknown.code == 15 and "heroctl task history invoices shows" in unknown.err


SAY = 'echo "$HEROCTL_TASK_DUE $HEROCTL_LOCK_FENCE"; exit 3'


def test_a_command_is_run_by_whoever_serves_the_task(cli: Cli, served: ServedNode) -> None:
    """With the time for which it runs; its exit code is on record."""
    words = ("task", "serve", "mails", "0 3 * * *", "--zone", "Europe/Berlin", "--", "sh", "-c")
    command = [sys.executable, "-m", "heroctl_cli", *words, SAY]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        known(served)
        done = cli("task", "run", "mails")
        assert done.code == 1 and "sh exited with code 3" in done.err
        process.send_signal(signal.SIGTERM)
        out, _ = process.communicate(timeout=30)
    assert process.returncode == 0
    due, fence = out.split()
    assert due.endswith(("+01:00", "+02:00"))
    assert int(fence) > 0
    assert served.node.locks.list() == []


def test_what_cannot_be_served_is_told_at_once(
    cli: Cli, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before anything waits for the night: a mistake, and each right that is missing."""
    wrong = cli("task", "serve", "mails", "0 3 * *", "true")
    assert wrong.code == 2 and "has 4 fields" in wrong.err
    words = ("task", "serve", "mails", "0 3 * * *", "--addr", f"http://{served.address}", "true")
    lock = {"resource": "lock", "name": "task/*", "actions": ["write"]}
    monkeypatch.setenv("HEROCTL_TOKEN", served.token({**lock, "name": "deploy"}))
    assert "may not write lock task/mails" in cli(*words).err
    served.node.acl.put_policy("test", [lock])
    denied = cli(*words)
    assert denied.code == 5 and "may not write task mails" in denied.err
