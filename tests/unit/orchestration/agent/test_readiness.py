"""Which processes an agent offers as a proxy's last resort, and how it remembers them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.orchestration.agent import replica as replica_module
from heroctl_core.orchestration.agent.orders import Order
from heroctl_core.orchestration.agent.readiness import ReadinessStore
from heroctl_core.orchestration.agent.replica import Replica
from heroctl_core.orchestration.agent.steps import select_retiring
from heroctl_core.orchestration.drivers.interface import Instance, InstanceConfig
from heroctl_core.orchestration.report import ReplicaReport
from heroctl_core.values.jobs.allocation import Allocation, JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec

OLD, NEW = 1, 2  # the host ports of two versions
VOLUMES = [{"name": "data", "path": "/data"}]


class RoutedHost:
    """A machine whose replicas are held for a proxy. It is also their clock."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.released = 0
        self.failing: set[int] = set()
        self.drained: set[str] = set()
        self.instances: dict[int, Instance] = {}
        self.replica = Replica("web", self)

    def monotonic(self) -> float:
        return self.now_s

    time = monotonic

    def order(self, port: int, *, is_running: bool = True, **keys: Any) -> None:
        keys |= {"command": [str(port)], "machines": ["m1"], "ports": {"http": 80}}
        keys |= {"health": {"port": "http"}, "update": {"min_healthy_s": 0, "drain_s": 10}}
        version = JobVersion(parse_job_spec("web", keys), {})
        config = InstanceConfig("m1", "web", version, "", {"http": port})
        self.instances[port] = Instance(config, is_running, self.now_s)

    def run(self, seconds: int = 6) -> ReplicaReport:
        replica = self.replica
        instances = list(self.instances.values())
        versions = {each.config.digest: each.config.version for each in instances}
        machines = {"m1": instances[-1].config.digest}
        order = Order("m1", 1, Allocation(1, machines, versions, hold={"m1": self.released}), "")
        replica.follow(order)
        for _ in range(seconds // 2):
            self.now_s += 2
            replica.observe(instances)
            replica.check_health()
            retiring = select_retiring(order, replica.instances, replica.ready, replica.once_ready)
            replica.update_holds(retiring)
            report = replica.build_report(retiring, is_busy=False)
            self.drained = replica.update_drains(retiring, is_reported=True)
        return ReplicaReport.from_json(report.to_json())


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> RoutedHost:
    host = RoutedHost()
    monkeypatch.setattr(
        replica_module, "run_check", lambda _, port, *__: "slow" if port in host.failing else None
    )
    return host


def test_unhealthy_replica_is_offered_until_its_replacement_is_ready(host: RoutedHost) -> None:
    host.order(OLD)
    assert not host.run().lapsed
    host.failing = {OLD, NEW}
    host.order(NEW)
    report = host.run()
    assert (report.endpoints, report.lapsed) == ((), ((80, OLD),))
    host.failing = {OLD}
    report = host.run(60)
    assert (report.endpoints, report.lapsed, host.drained) == (((80, NEW),), (), set())


def test_process_that_started_again_is_not_offered(host: RoutedHost) -> None:
    host.order(OLD)
    host.run()
    host.failing = {OLD}
    host.replica = Replica("web", host, once_ready=host.replica.once_ready)
    assert host.run().lapsed
    host.instances[OLD] = replace(host.instances[OLD], started_s=host.now_s)
    assert not host.run().lapsed


@pytest.mark.parametrize("end", ["released", "unhealthy"])
def test_replica_that_stops_first_is_offered_while_held_and_then_drained(
    host: RoutedHost, end: str
) -> None:
    host.order(OLD, volumes=VOLUMES)
    host.run()
    host.order(NEW, is_running=False, volumes=VOLUMES)
    report = host.run(60)
    assert (report.endpoints, report.lapsed, report.is_stopping) == ((), ((80, OLD),), True)
    if end == "released":
        host.released = report.withdrawal
    else:
        host.failing = {OLD}
    assert not host.run().lapsed and not host.drained
    host.run(10)
    assert host.drained


@pytest.mark.parametrize("value", [None, 5, "80", [[80]], [[80, "1;"]], {"80": 1}])
def test_malformed_ports_are_dropped(value: object) -> None:
    assert ReplicaReport.from_json(ReplicaReport().to_json() | {"lapsed": value}) == ReplicaReport()


@pytest.mark.parametrize("data", [b"", b"\xff", b"5", b"[1]", b'"text"'])
def test_damaged_record_counts_as_never_ready(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "web.ready").write_bytes(data)
    assert ReadinessStore(tmp_path).load("web") == {}


def test_record_is_written_once_the_disk_works_again(tmp_path: Path) -> None:
    store = ReadinessStore(directory := tmp_path / "missing")
    store.save("web", {"digest": 1.5})
    directory.mkdir()
    store.save("web", {"digest": 1.5})
    assert ReadinessStore(directory).load("web") == {"digest": 1.5}
