"""The three controllers of an agent.

One copies orders from the cluster to the disk, the supervisor follows them without the cluster, and
one reports what runs. An outage, a restore and a revoked token are therefore the same case: no new
order arrives.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from ..errors import Invalid
from ..toolkit.jobs import ALLOCATIONS_PREFIX, RUNNING_PREFIX, Allocation, parse_order
from .drivers import Driver
from .orders import Order, OrderStore
from .ports import PortPool
from .replica import TimeSource
from .report import MachineReport
from .supervisor import LocalJob, Supervisor

if TYPE_CHECKING:
    from .. import Client, Context, Setting

HEARTBEAT_S: Final = 10.0
_RESYNC_S: Final = 300.0  # A watch brings each change, and a gap in it causes a resync anyway.
_STARTUP_RETRY_S: Final = 0.25

log = logging.getLogger("heroctl.agent")


class AgentLoops:
    """The functions that an agent's controllers call, and the state that they share."""

    def __init__(
        self,
        client: Client,
        machine: str,
        orders: OrderStore,
        drivers: Mapping[str, Driver],
        ports: PortPool,
        clock: TimeSource,
    ) -> None:
        self._client, self._machine, self._orders = client, machine, orders
        self._drivers, self._ports, self._clock = drivers, ports, clock
        self._published: set[str] | None = None  # the jobs that have a setting in RUNNING_PREFIX
        self._is_started = threading.Event()

    def start(self, stack: ExitStack) -> None:
        """Start the controllers. Closing `stack` stops them."""
        client = self._client
        self._reporter = client.control("reporter", self._report, keys=lambda: [self._machine])
        stack.enter_context(self._reporter)
        self._supervisor = Supervisor(
            client, self._orders, self._drivers, self._ports, self._request_report, self._clock
        )
        stack.enter_context(self._supervisor.controller)
        self._is_started.set()
        watch = {f"settings/{ALLOCATIONS_PREFIX}": lambda item: self._select_jobs([item.value])}
        stack.enter_context(
            client.control(
                "orders", self._take_order, keys=self._list_jobs, watch=watch, resync_s=_RESYNC_S
            )
        )

    def _request_report(self) -> None:
        self._reporter.enqueue(self._machine)

    def _list_jobs(self) -> set[str]:
        rows = self._client.settings.list(ALLOCATIONS_PREFIX)
        self._request_report()  # The cluster may just have returned, or have been restored.
        return self._orders.list_jobs() | set(self._select_jobs(rows))

    def _select_jobs(self, rows: list[Setting]) -> Iterator[str]:
        """Yield the jobs whose allocations concern this machine."""
        local_jobs = self._supervisor.list_jobs()
        for row in rows:
            job = row.name.removeprefix(ALLOCATIONS_PREFIX)
            machines = row.value.get("machines") if isinstance(row.value, dict) else None
            if job in local_jobs or (isinstance(machines, dict) and self._machine in machines):
                yield job

    def _read_allocation(self, job: str, row: Setting | None) -> Allocation | None:
        """Return the allocation in a row that was just read, if it is an order for this machine."""
        if row is None:
            return None
        upgraded, restored = self._client.upgraded_revision(), self._client.restored_revision()
        try:
            allocation = parse_order(
                job, row.value, row.revision, upgraded_revision=upgraded, restored_revision=restored
            )
        except Invalid as error:
            log.warning("ignoring an allocation: %s", error)
            return None
        return None if allocation is None or allocation.keeps(self._machine) else allocation

    def _take_order(self, job: str, _: Context) -> None:
        row = self._client.settings.get(ALLOCATIONS_PREFIX + job, default=None)
        allocation, previous = self._read_allocation(job, row), self._orders.get(job)
        if row is not None and allocation is not None:
            is_running = allocation.find_version(self._machine) is not None
            # An order to stop must also work after the node has been deleted.
            address = self._client.nodes.get(self._machine).address if is_running else ""
            order = Order(self._machine, row.revision, allocation, address)
        elif row is None and previous is not None and previous.digest is None:
            # Nothing awaits the confirmation of this stop any longer.
            order = replace(previous, allocation=Allocation(previous.allocation.job_revision))
        else:
            return
        if order != previous and (order.is_listed or job in self._supervisor.list_jobs()):
            self._orders.save(job, order)
            self._supervisor.controller.enqueue(job)

    def _report(self, _: str, context: Context) -> float:
        self._is_started.wait()
        if (states := self._supervisor.collect_states()) is None:
            return _STARTUP_RETRY_S
        node = self._client.nodes.get(self._machine)
        if not node.status_revision or context.is_restored(node.status_revision):
            self._published = None
        self._publish_running_versions(states)
        reports = {job: state.report for job, state in states.items()}
        context.report(node, MachineReport(tuple(self._drivers), reports).to_json())
        self._client.nodes.heartbeat(self._machine)
        self._supervisor.confirm_report(states)
        return HEARTBEAT_S

    def _publish_running_versions(self, states: Mapping[str, LocalJob]) -> None:
        """Publish the version of each job that has no order in the cluster, for `job adopt`.

        Only a restore takes an order away, so all jobs are examined only after one and at startup.
        """
        settings, published = self._client.settings, set()
        for job in states if self._published is None else self._published:
            name, version = f"{RUNNING_PREFIX}{self._machine}/{job}", None
            row = settings.get(ALLOCATIONS_PREFIX + job, default=None)
            if job in states and self._read_allocation(job, row) is None:
                version = states[job].version
            current = settings.get(name, default=None)
            if version is not None:
                published.add(job)
                if current is None or current.value != version.to_json():
                    settings.put(name, version.to_json())
            elif current is not None:
                settings.delete(name)
        self._published = published
