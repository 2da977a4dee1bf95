"""Permissions, failures and timeouts of `cp.backups`, on a node and on both clients."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import AsyncClient, Client
from heroctl_core.catalogue.records.backup_records import RestoreTest, RunState, Verdict
from heroctl_core.catalogue.records.declarations import RESTORE_TESTS
from heroctl_core.catalogue.time_limits import limit_calls
from heroctl_core.client.blocking import backup_procedures
from heroctl_core.errors import (
    Denied,
    DrillFailed,
    DrillNoVerdict,
    NoKey,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from heroctl_core.recovery.selftest.restore_test_runner import RestoreTestRunner
from heroctl_core.recovery.selftest.restore_tests import RestoreTests
from tests.harness.blocking_adapter import BlockingAdapter
from tests.harness.in_memory.memory_node import ServedNode, serve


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
    request_run = served.node.planned.request_run

    def request_and_fail(**options: Any) -> Any:
        progress = request_run(**options)
        assert progress.run.accepts_older
        failed = replace(progress.run, state=RunState.FAILED, error="no key", reason=NoKey.reason)
        served.node.backups.put_run(failed, progress.run)
        return progress

    monkeypatch.setattr(served.node.planned, "request_run", request_and_fail)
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
                served.node.backups.put_run(replace(run, state=RunState.ABANDONED), run)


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
