"""Restart counts, crash loops, and the restart of a replica that stays unhealthy."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from heroctl_core.orchestration.agent import replica as replica_module
from heroctl_core.orchestration.agent.orders import Order
from heroctl_core.orchestration.agent.replica import Replica
from heroctl_core.orchestration.agent.steps import Action, Step
from heroctl_core.orchestration.drivers.interface import Instance, InstanceConfig
from heroctl_core.orchestration.report import MachineReport
from heroctl_core.orchestration.scheduler.machines import Machine
from heroctl_core.orchestration.scheduler.plan import Observation
from heroctl_core.orchestration.scheduler.progress import describe_progress
from heroctl_core.values.jobs.allocation import Allocation, JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec
from heroctl_core.values.jobs.status import JobStatus


class Host:
    """A machine with one running replica. It is also that replica's clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **health: Any) -> None:
        self.now_s = 0.0
        self.problem = None
        monkeypatch.setattr(replica_module, "run_check", lambda *_: self.problem)
        document = {"command": ["web"], "ports": {"http": 80}, "update": {"min_healthy_s": 0}}
        self.spec = parse_job_spec("web", document | {"health": {"port": "http", **health}})
        self.config = InstanceConfig("m1", "web", JobVersion(self.spec, {}), "", {"http": 1})
        digest = self.config.digest
        self.allocation = Allocation(
            1, {"m1": digest}, {digest: self.config.version}, digest, digest
        )
        self.replica = Replica("web", self)
        self.replica.follow(Order("m1", 1, self.allocation, ""))

    def monotonic(self) -> float:
        return self.now_s

    time = monotonic

    def run(self, seconds: int) -> None:
        for _ in range(seconds // 2):
            self.now_s += 2
            self.replica.observe([Instance(self.config, True, self.now_s)])
            self.replica.check_health()

    def exit(self) -> None:
        self.replica.observe([Instance(self.config, False, 0, 7)])

    def read_status(self) -> JobStatus:
        jobs = {"web": self.replica.build_report(set(), is_busy=False)}
        report = MachineReport.from_json(MachineReport(("process",), jobs).to_json())
        seen = Observation("web", {"m1": Machine("ready", True, report)}, 0, self.allocation, 1)
        status = describe_progress(self.spec, self.allocation, ["m1"], {}, seen)
        assert JobStatus.from_json(status.to_json()) == status
        return status


@pytest.mark.parametrize(("failure", "delay_s"), [(None, 5), ("it failed", 60)])
def test_restarts_stay_frequent_while_a_rollback_is_undecided(
    monkeypatch: pytest.MonkeyPatch, failure: str | None, delay_s: float
) -> None:
    host = Host(monkeypatch)
    allocation = replace(host.allocation, stable="previous", failure=failure)
    host.replica.follow(Order("m1", 2, allocation, ""))
    for _ in range(9):
        host.run(2)
        host.exit()
    assert host.replica.retry_s[Step(Action.START, host.config.digest)] == host.now_s + delay_s


def test_three_restarts_within_ten_minutes_are_a_crash_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    host = Host(monkeypatch)
    loops = []
    host.run(2)
    for uptime_s in (300, 302, 100, 300):
        host.exit()
        host.run(2)
        status = host.read_status()
        assert status.state == "stable"
        loops.append(bool(status.crash_loop))
        host.run(uptime_s)
    assert loops == [False, False, False, True]
    assert status.crash_loop == "it keeps restarting on m1: exited with code 7"
    assert status.machines["m1"].endswith("ready (4 restarts)")
    assert (host.read_status().crash_loop, host.read_status().restarts) == (None, {"m1": 4})


def test_new_put_ends_a_crash_loop_but_keeps_the_count(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch)
    for _ in range(3):
        host.run(2)
        host.exit()
    host.replica.follow(Order("m1", 2, replace(host.allocation, job_revision=2), ""))
    host.run(2)
    assert (host.read_status().crash_loop, host.read_status().restarts) == (None, {"m1": 3})


@pytest.mark.parametrize("is_exit_seen_first", [False, True])
def test_only_a_replica_that_was_ready_is_restarted_and_counted_once(
    monkeypatch: pytest.MonkeyPatch, *, is_exit_seen_first: bool
) -> None:
    host = Host(monkeypatch, restart_after_s=20)
    host.problem = "connection refused"
    host.run(60)
    assert not host.replica.select_stuck()
    host.problem = None
    host.run(60)
    host.problem = "connection refused"
    host.run(24)
    assert not host.replica.select_stuck()
    host.run(2)
    assert host.replica.select_stuck() == {host.config.digest}
    if is_exit_seen_first:
        host.exit()
    host.replica.finish(Step(Action.STOP, host.config.digest), None)
    host.exit()
    assert (host.replica.restarts, host.replica.error) == (
        1,
        "stayed unhealthy: connection refused",
    )


def test_unhealthy_replica_is_not_restarted_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch)
    host.run(2)
    host.problem = "connection refused"
    host.run(600)
    assert not host.replica.select_stuck()


@pytest.mark.parametrize("error", [None, "cannot start"])
def test_restart_of_a_replaced_version_is_paced_and_fails_no_rollout(
    monkeypatch: pytest.MonkeyPatch, error: str | None
) -> None:
    host = Host(monkeypatch)
    step = Step(Action.START, "old")
    host.replica.finish(step, error)
    assert (host.replica.failures, host.replica.error) == (0, None)
    assert host.replica.retry_s.keys() == {step} and host.replica.retry_s[step] > host.now_s


def test_slow_pull_is_no_failure_and_is_not_reported_after_it_has_finished(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = (host := Host(monkeypatch)).replica
    step = Step(Action.CREATE, host.config.digest)
    replica.finish(step, "still pulling", is_transient=True)
    assert (replica.failures, replica.error) == (0, "still pulling")
    replica.finish(step, None)
    assert replica.error is None
