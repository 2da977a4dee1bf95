"""The safety invariants of the job simulation. Each message starts with the invariant's number.

1. No rollout stops an upstream that a registered proxy has loaded. A job that may not overlap may
   stop an unready replica, or the proxy's last resort.
2. When `stable` is written, every proxy reaches a ready replica.
3. Unplaceable changes, and unhealthy changes to jobs that may overlap, never reduce the ready
   replicas.
4. A rejected route changes no other route.
5. A job that may not overlap runs once while all agents reach the cluster, unless a partition has
   already duplicated it. This check ends at a restore that follows a node's deletion.
6. Outages and restores stop nothing.
7. After the faults end, or after `ingress forget` and `node delete`, every job settles.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from heroctl_core.orchestration.drivers.interface import InstanceConfig
from heroctl_core.orchestration.report import MachineReport
from heroctl_core.values.jobs.proxy_record import PROXIES_PREFIX, ProxyRecord
from heroctl_core.values.jobs.status import JobStatus, derive_status

from .invariants import Violation
from .job_hosts import JobHost, JobProxy
from .job_store import JobStore

_STOP_DELAY_S = 5.0  # the time from a start or failed check to the stop of an unready replica


class JobChecks:
    """An observer of every start, stop and write. The world tells it what to expect."""

    store: JobStore

    def __init__(self, hosts: Sequence[JobHost], proxies: Sequence[JobProxy]) -> None:
        self._hosts = hosts
        self._proxies = proxies
        self.stats: Counter[str] = Counter()
        self.unheld: set[tuple[str, str]] = set()  # machines and jobs whose stops need not wait
        self.floors: dict[str, int] = {}  # the ready replicas that a bad change must leave
        self.is_frozen = False  # Only outages and restores have happened since all was stable.
        self.silent_until_s: dict[JobHost, float] = {}  # An agent may be taken for dead until then.
        self.may_be_duplicated = False

    def check_start(self, host: JobHost, config: InstanceConfig) -> None:
        self.stats["starts"] += 1
        others = [each for each in self._hosts if each.list_running(config.job)]
        if config.version.spec.may_overlap or not others or self.may_be_duplicated:
            return
        if any(
            self.silent_until_s.get(each, 0) > self.store.loop.now_s for each in (host, *others)
        ):
            self.may_be_duplicated = True
            self.stats["duplicates during partitions"] += 1
        else:
            raise Violation(f"5: {config.job} starts on {host.name} and runs on {others[0].name}")

    def check_stop(self, host: JobHost, config: InstanceConfig) -> None:
        self.stats["stops"] += 1
        if self.is_frozen:
            raise Violation(f"6: an outage or a restore stopped {config.name}")
        self._check_floor(config.job)
        port = config.host_ports["http"]
        is_served = any(each.find_listener(port) for each in self._hosts if each.name == host.name)
        upstream = f"{host.address}:{port}"
        stops_first = not config.version.spec.may_overlap
        is_unready = host.monotonic() < host.unready_s[config.name] + _STOP_DELAY_S
        if is_served or (host.name, config.job) in self.unheld or (stops_first and is_unready):
            return
        for proxy in self._proxies:
            if stops_first and upstream in proxy.last_resorts:
                continue
            if any(upstream in pool for pool in proxy.upstreams.values()):
                raise Violation(f"1: {config.name} stops, but proxy {proxy.name} has loaded it")

    def check_write(self, table: str, row: Any) -> None:
        if table == "jobs" and row.status_revision == self.store.revision:
            self._check_status(row.name, self.read_status(row.name))
        elif table == "nodes":
            for job in self.floors:
                self._check_floor(job)
        elif row.name.startswith(PROXIES_PREFIX):
            self._check_routes(
                row.name.removeprefix(PROXIES_PREFIX), ProxyRecord.from_json(row.value)
            )

    def read_status(self, job: str) -> JobStatus:
        return derive_status(self.store.find("jobs", job), self.store.restored_revision)

    def list_reported(self, job: str) -> set[str]:
        """Return the upstreams of a job that the agents last reported as ready."""
        nodes = [self.store.find("nodes", name) for name in self.store.tables["nodes"]]
        return {
            f"{node.address}:{endpoint.host_port}"
            for node in nodes
            if (report := MachineReport.from_json(node.status)) and job in report.jobs
            for endpoint in report.jobs[job].endpoints
        }

    def _check_status(self, job: str, status: JobStatus) -> None:
        self.stats[f"{status.state} statuses"] += 1
        for proxy in self._proxies if status.state == "stable" and status.desired else ():
            if not self.list_reported(job) & {*proxy.upstreams.get(job, ())}:
                raise Violation(f"2: {job} is stable, but proxy {proxy.name} has no ready replica")

    def _check_floor(self, job: str) -> None:
        if floor := self.floors.get(job):
            reported = {upstream.partition(":")[0] for upstream in self.list_reported(job)}
            ready = [h for h in self._hosts if h.address in reported and h.list_running(job)]
            if len(ready) < floor:
                raise Violation(f"3: a bad change left {job} {len(ready)} of {floor} replicas")

    def _check_routes(self, name: str, record: ProxyRecord) -> None:
        proxy = next(each for each in self._proxies if each.name == name)
        if record.revision and not proxy.is_broken:
            self.stats["rejected routes"] += "extra" in record.routes
            if record.error or not {"web", "db"} <= proxy.upstreams.keys():
                raise Violation(f"4: proxy {name} no longer follows its valid routes")
