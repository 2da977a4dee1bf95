"""Permissions, failures and timeouts of `cp.backups`, on a node and on both clients."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from threading import Event, Thread
from typing import Any

import pytest

from heroctl_core import AsyncClient, Client
from heroctl_core.client.blocking import backup_procedures
from heroctl_core.client.wire import build_call
from heroctl_core.errors import (
    Denied,
    DrillFailed,
    DrillNoVerdict,
    NoKey,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from heroctl_core.recovery.restore_tests.runner import RestoreTestRunner
from heroctl_core.recovery.restore_tests.service import RestoreTests
from heroctl_core.responses.backup_waits import AWAIT_HEADER
from heroctl_core.server.http import dispatcher
from heroctl_core.services.backup_records.backup_records import RestoreTest, Run, RunState, Verdict
from heroctl_core.services.backup_records.declarations import RESTORE_TESTS
from heroctl_core.services.time_limits import limit_calls
from tests.harness.backups.timers import disable_backup_timers
from tests.harness.blocking_adapter import BlockingAdapter
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import DEADLINE_S


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as node:
        yield node


@pytest.fixture(params=["node", "client", "async"])
def cp(request: pytest.FixtureRequest, served: ServedNode) -> Iterator[Any]:
    address = f"unix:{served.socket}"
    if request.param == "node":
        yield served.node
    elif request.param == "client":
        with Client(address) as client:
            yield client
    else:
        with (
            closing(asyncio.new_event_loop()) as loop,
            BlockingAdapter(AsyncClient(address), loop) as adapter,
        ):
            yield adapter


@pytest.mark.parametrize("method", ["run", "status", "flush", "test"])
def test_caller_without_permission_is_denied(served: ServedNode, method: str) -> None:
    node = served.node
    node.acl.policies.put("jobs", [{"resource": "job", "name": "*", "actions": ["*"]}])
    actor = node.acl.authenticate(node.acl.tokens.put("ci", ["jobs"]).text)
    with pytest.raises(Denied):
        getattr(node.backups, method)(actor=actor)
    assert (node.backups.runs(), node.backups.restore_tests()) == ([], [])


def test_wrong_argument_starts_no_run(cp: Any) -> None:
    with pytest.raises(UsageError, match="accept_older"):
        cp.backups.run(accept_older="no")
    assert cp.backups.runs() == []


def test_failed_run_raises_its_cause(
    cp: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    request_run = served.node._planned.request_run

    def request_and_fail(**options: Any) -> Any:
        progress = request_run(**options)
        assert progress.run.accepts_older
        failed = replace(progress.run, state=RunState.FAILED, error="no key", reason=NoKey.reason)
        served.node.backups._put_run(failed, progress.run)
        return progress

    monkeypatch.setattr(served.node._planned, "request_run", request_and_fail)
    with pytest.raises(NoKey, match="the backup failed: no key"):
        cp.backups.run(accept_older=True)


@pytest.mark.parametrize(
    ("verdict", "error"), [(Verdict.FAILED, DrillFailed), (Verdict.ERROR, DrillNoVerdict)]
)
def test_restore_test_that_does_not_pass_raises(
    cp: Any,
    served: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    verdict: Verdict,
    error: type[Exception],
) -> None:
    def record(_runner: RestoreTestRunner, started_ms: int, *_: object) -> None:
        test = RestoreTest(started_ms, started_ms, verdict)
        RESTORE_TESTS[test.name].write(served.node.backups, test)

    monkeypatch.setattr(RestoreTestRunner, "run", record)
    with pytest.raises(error):
        cp.backups.test()


@pytest.mark.parametrize("method", ["run", "test"])
def test_within_limits_the_whole_wait(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    """With such long pauses, even the first one would exceed the limit."""
    monkeypatch.setattr(backup_procedures, "_POLL_S", 60.0)
    monkeypatch.setattr(backup_procedures, "sleep", pytest.fail)
    monkeypatch.setattr(RestoreTests, "start", lambda *_, **__: "slow")
    with Client(f"unix:{served.socket}") as client:
        for view in (limit_calls(served.node, 100), client.within(100)):
            with pytest.raises(OutcomeUnknown, match="has not finished within the timeout"):
                getattr(view.backups, method)()
            for run in served.node.backups.runs():
                served.node.backups._put_run(replace(run, state=RunState.ABANDONED), run)


def finish_runs_once_read(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail each run just after a caller has seen it unfinished."""
    read_progress = served.node._planned.progress

    def read_and_finish(name: str, **options: Any) -> Any:
        progress = read_progress(name, **options)
        if progress.run.state is RunState.REQUESTED:
            failed = replace(progress.run, state=RunState.FAILED, reason=NoKey.reason)
            served.node.backups._put_run(failed, progress.run)
        return progress

    monkeypatch.setattr(served.node._planned, "progress", read_and_finish)


def test_caller_is_notified_of_the_end_of_an_earlier_run_and_of_its_own(
    cp: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    disable_backup_timers(monkeypatch)
    finish_runs_once_read(served, monkeypatch)
    served.node.backups._put_run(Run(1, 1, "", "", by_hand=True, state=RunState.REQUESTED))
    with pytest.raises(NoKey):
        cp.backups.run()
    assert len(cp.backups.runs()) == 2


def test_caller_is_notified_of_the_result_of_its_own_test(
    cp: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = RestoreTest(2000, 2000, Verdict.PASSED)
    unrecorded = [own, RestoreTest(1000, 1000, Verdict.FAILED)]
    list_tests = RestoreTests.list

    def list_and_record_next(service: RestoreTests, **options: Any) -> list[RestoreTest]:
        tests = list_tests(service, **options)
        if unrecorded:
            test = unrecorded.pop()
            RESTORE_TESTS[test.name].write(served.node.backups, test)
        return tests

    disable_backup_timers(monkeypatch)
    monkeypatch.setattr(RestoreTests, "start", lambda *_, **__: own.name)
    monkeypatch.setattr(RestoreTests, "list", list_and_record_next)
    assert cp.backups.test().name == own.name


def test_next_test_can_start_as_soon_as_a_result_is_recorded(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    joined = Event()
    join = Thread.join

    def record_and_linger(_runner: RestoreTestRunner, started_ms: int, *_: object) -> None:
        test = RestoreTest(started_ms, started_ms, Verdict.PASSED)
        RESTORE_TESTS[test.name].write(served.node.backups, test)
        joined.wait(DEADLINE_S)

    def release_and_join(thread: Thread, timeout: float | None = None) -> None:
        joined.set()
        join(thread, timeout)

    monkeypatch.setattr(RestoreTestRunner, "run", record_and_linger)
    monkeypatch.setattr(Thread, "join", release_and_join)
    for _ in range(2):
        assert served.node.backups.test().verdict is Verdict.PASSED


def test_client_pauses_if_the_node_does_not_wait(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses_s: list[float] = []
    monkeypatch.setattr(dispatcher, "AWAIT_HEADER", "unknown-to-older-nodes")
    monkeypatch.setattr(backup_procedures, "monotonic", lambda: 0.0)
    monkeypatch.setattr(backup_procedures, "sleep", pauses_s.append)
    finish_runs_once_read(served, monkeypatch)
    with Client(f"unix:{served.socket}") as client, pytest.raises(NoKey):
        client.backups.run()
    assert pauses_s == [backup_procedures._POLL_S]


def test_malformed_wait_is_refused(served: ServedNode) -> None:
    with Client(f"unix:{served.socket}") as client:
        for header in ("name", "name nan", "name -1.0"):
            call = build_call("GET", "/v1/backup/tests", headers={AWAIT_HEADER: header})
            with pytest.raises(UsageError, match=AWAIT_HEADER):
                client._calls.request(call, DEADLINE_S)


def test_client_stays_with_the_node_that_runs_the_test(
    served: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RestoreTests, "start", lambda *_, **__: "lost")
    (tmp_path / "dying").mkdir()
    with ExitStack() as stack:
        dying = stack.enter_context(serve(tmp_path / "dying"))
        monkeypatch.setattr(backup_procedures, "sleep", lambda _: stack.close())
        addresses = [f"unix:{dying.socket}", f"unix:{served.socket}"]
        with Client(addresses, fail_fast=True) as client:
            with pytest.raises(Unreachable):
                client.backups.test()
            assert client.backups.restore_tests() == []
