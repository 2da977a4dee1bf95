"""A task claims a run only after a fresh renewal of its lock, and adds none while it is idle."""

from __future__ import annotations

import math
from concurrent.futures import Future
from datetime import UTC, datetime

import pytest

from heroctl_core import Client, TaskRunState
from heroctl_core.client.remote_locks import RemoteTasks
from heroctl_core.locks import election
from heroctl_core.locks.lock import Lock
from heroctl_core.raft.interface import Renewal
from heroctl_core.services.coordination.tasks import Tasks
from heroctl_core.tasks import runner, scheduling
from heroctl_core.tasks.schedules import parse_schedule
from tests.harness.in_memory.memory_node import serve
from tests.harness.node_kinds import open_node
from tests.harness.polling import DEADLINE_S, wait


@pytest.fixture(autouse=True)
def _poll_quickly_without_regular_renewals(monkeypatch):
    monkeypatch.setattr(runner, "_POLL_INTERVAL_S", 0.005)
    monkeypatch.setattr(election, "_PAUSE_S", 0.005)
    monkeypatch.setattr(Lock, "renewal_interval_s", 10 * DEADLINE_S)


@pytest.fixture
def node(tmp_path_factory):
    with open_node("memory", tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture(params=["embedded", "client"])
def cp(request, node):
    if request.param == "embedded":
        yield node
        return
    with Client(f"unix:{node.config.socket_path()}") as client:
        yield client


@pytest.fixture
def plans(monkeypatch):
    """Return the results of all calls of `_plan_claim`."""
    results = []
    for service in (Tasks, RemoteTasks):

        def record(*arguments, plan_claim=service._plan_claim):
            result = plan_claim(*arguments)
            results.append(result)
            return result

        monkeypatch.setattr(service, "_plan_claim", record)
    return results


@pytest.fixture
def runs(cp, plans):
    """Declare a task, wait until it is idle, and return the list of its runs."""
    started = []
    cp.task("invoices", "@yearly")(started.append)
    wait(lambda: None in plans)
    return started


def withhold_renewals(cp, monkeypatch):
    """Leave renewals unanswered, and return the list of their leases and futures."""
    pending = []

    def renew(leases, _waiting):
        pending.append((frozenset(leases), Future()))
        return pending[-1][1]

    monkeypatch.setattr(cp._get_lock_session()._service, "renew", renew)
    return pending


def list_states(node):
    return [run.state for run in node.tasks.get("invoices").runs]


def test_run_is_claimed_once_the_renewal_succeeds(node, cp, runs, monkeypatch):
    pending = withhold_renewals(cp, monkeypatch)
    node.tasks.run("invoices")
    [(leases, response)] = wait(lambda: pending)
    assert list_states(node) == [TaskRunState.REQUESTED]
    response.set_result(Renewal(leases))
    wait(lambda: list_states(node) == [TaskRunState.DONE])
    assert len(runs) == 1


def test_run_stays_due_if_the_lock_is_lost_first(node, cp, runs, monkeypatch):
    fence = node.locks.get("task/invoices").revision
    with monkeypatch.context() as outage:
        pending = withhold_renewals(cp, outage)
        node.tasks.run("invoices")
        [(_, response)] = wait(lambda: pending)
    response.set_result(Renewal(frozenset()))
    wait(lambda: list_states(node) == [TaskRunState.DONE])
    assert [run.fence > fence for run in runs] == [True]


def test_overdue_task_does_not_wait_for_a_regular_renewal(node, cp):
    runs = []
    cp.task("invoices", at=datetime(2001, 1, 1, tzinfo=UTC))(runs.append)
    fence = wait(lambda: node.locks.get("task/invoices")).revision
    assert wait(lambda: runs)[0].fence == fence


def test_closing_ends_the_wait_for_a_renewal(node, cp, runs, monkeypatch, caplog):
    pending = withhold_renewals(cp, monkeypatch)
    node.tasks.run("invoices")
    wait(lambda: pending)
    cp.close()
    assert "closing without a response" not in caplog.text
    assert list_states(node) == [TaskRunState.REQUESTED]
    assert not runs


@pytest.mark.usefixtures("runs")
def test_idle_task_requests_no_renewal(cp, plans, monkeypatch):
    pending = withhold_renewals(cp, monkeypatch)
    plans.clear()
    wait(lambda: pending or len(plans) > 5)
    assert not pending


@pytest.mark.parametrize("actions", [["*"], ["write"]], ids=["watching", "polling"])
def test_claims_of_an_idle_client_follow_regular_renewals(
    tmp_path_factory, plans, monkeypatch, actions
):
    monkeypatch.setattr(scheduling, "_MAX_IDLE_MS", 1)
    monkeypatch.setattr(Lock, "renewal_interval_s", 0.03)
    with serve(tmp_path_factory.mktemp("node")) as served:
        client = served.client(served.token({"resource": "*", "name": "*", "actions": actions}))
        client.task("invoices", "@yearly")(lambda: None)
        wait(lambda: any(plans))
        plans.clear()
        wait(lambda: len(plans) > 3)
        assert 0 not in plans
        assert served.node.tasks.run_and_wait("invoices").state is TaskRunState.DONE


def test_requests_during_a_renewal_share_the_next_one(node, monkeypatch):
    locks = [node.lock(name, ttl_s=120) for name in "abc"]
    pending = withhold_renewals(node, monkeypatch)
    locks[0]._request_renewal(0)
    [(leases, response)] = wait(lambda: pending)
    wait(lambda: node._get_lock_session()._pending_renewal is response)
    for lock in locks:
        lock._request_renewal(0)
    assert node._get_lock_session()._find_next_renewal_s(locks) == locks[0].renew_s
    response.set_result(Renewal(leases))
    wait(lambda: len(pending) == 2)


@pytest.mark.parametrize(
    ("line", "idle_s", "now_ms", "expected_s"),
    [
        pytest.param("@every 60s", 10.0, 5_000, 10, id="retry"),
        pytest.param("@every 60s", 30.0, 29_000, 31, id="beyond the node's limit"),
        pytest.param("@every 60s", 30.0, 50_000, math.inf, id="paused"),
        pytest.param("@every 60s", None, 50_000, 10, id="polling"),
        pytest.param("@every 60s", None, 60_100, 0, id="clock ahead"),
        pytest.param("@at 2001-01-01T00:00:00Z", None, 2 * 10**12, math.inf, id="finished"),
    ],
)
def test_client_estimates_the_next_run(line, idle_s, now_ms, expected_s):
    assert scheduling.estimate_next_run_s(parse_schedule(line), idle_s, now_ms) == expected_s
