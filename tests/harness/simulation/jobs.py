"""Run the real scheduler, agents and ingress writers through random changes and faults.

Three machines run `web`, which may overlap, and `db`, which may not. One or two proxies route.
"""

from __future__ import annotations

import hashlib
import math
import random
from collections.abc import Callable
from itertools import count
from typing import Any, cast

from heroctl_core.orchestration.scheduler.reconciler import JobReconciler
from heroctl_core.values.jobs.allocation import DRAINS_PREFIX
from heroctl_core.values.rows import IngressRoute, Job, Node, Secret, Setting

from .invariants import Violation
from .job_checks import JobChecks
from .job_hosts import JobHost, JobProxy, simulate_system_calls
from .job_store import EventLoop, JobStore, StoreClient, StoreLink

ACTIONS = 9
JOBS = ("web", "db")
PAUSES_S = (0.1, 0.7, 2, 6, 14)
SETTLE_S = 150
RECONNECT_S = 5.0  # An agent that returns has sent a heartbeat after this time.
_UPDATE = {"min_healthy_s": 0.5, "deadline_s": 10, "drain_s": 1}
_Undo = Callable[[], None] | None


class JobWorld:
    """One history. A fault is a method that returns the function that ends it."""

    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.loop = EventLoop(self.dice)
        self.hosts = list[JobHost]()
        self.proxies = list[JobProxy]()
        self.checks = JobChecks(self.hosts, self.proxies)
        self.store = self.checks.store = JobStore(self.loop, self.checks.check_write)
        self._numbers = count(20_000)
        self.hosts += [JobHost(self.store, name, self.checks, self._numbers) for name in "abc"]
        names = ("edge",) if seed % 4 else ("edge", "spare")
        self.proxies += [JobProxy(self.store, name, self.hosts) for name in names]
        self._faults: dict[object, Callable[[], None]] = {}  # by the thing that they affect
        self._scheduler: StoreClient | None = None
        self._specs: dict[str, dict[str, Any]] = {}  # the last good one of each job
        self._has_deleted_node = self._has_extra_route = False
        self._acted_s = 0.0  # The scheduler needs a moment to notice a change.
        self.trace: list[str] = []

    def digest(self) -> str:
        """Return a hash of the history and its length, for comparing two runs."""
        return hashlib.sha256(f"{self.trace} {self.store.revision}".encode()).hexdigest()

    def run(self) -> None:
        """Run the history, and raise Violation if an invariant fails."""
        with simulate_system_calls(self.loop):
            self._set_up()
            for _ in range(ACTIONS):
                self._act()
                self.loop.run_for(self.dice.choice(PAUSES_S))
            self._forget_expectations()
            while self._faults:
                self._faults.popitem()[1]()
            self._wait_until(self._is_settled, "settle after the faults")
            self._repair()
            self._wait_until(self._is_quiet, "become stable after a good put")

    def _set_up(self) -> None:
        for host in self.hosts:
            self._enroll(host)
            host.start_agent()
        for job in JOBS:
            self.store.put("ingress", IngressRoute(job, job, "/", job, 80, False, 0, 0, 0))
        for proxy in self.proxies:
            proxy.start_writer()
        self.loop.run_for(1.5)
        self._start_scheduler()
        self._repair()
        self._wait_until(self._is_quiet, "start")
        self._backup = self.store.save()

    def _act(self) -> None:
        dice = self.dice
        job = dice.choice(JOBS)
        host = dice.choice(self.hosts[:3])
        proxy = dice.choice(self.proxies)
        choices: list[tuple[Callable[..., _Undo], object]] = [
            *[(self._update, job)] * 5,
            *[(self._put_bad_change, job)] * 4,
            *(
                (action, job)
                for action in (self._move, self._move, self._stop_job, self._add_route)
            ),
            *((action, "secret") for action in (self._put_secret, self._delete_secret)),
            *((action, "cluster") for action in (self._save, self._restore, self._stop_cluster)),
            (self._restore, "cluster"),
            (self._stop_scheduler, "scheduler"),
            (self._clone, next((h for h in self.hosts[:3] if h.list_running("db")), host)),
            *((action, host) for action in (self._crash_replica, self._stop_agent, self._reboot)),
            *((action, host) for action in (self._partition, self._clone, self._replace)),
            *((action, host) for action in (self._drain, self._fill_disk, self._step_clock)),
            *((action, proxy) for action in (self._stop_writer, self._cut_off_writer)),
            *((action, proxy) for action in (self._break_proxy, self._slow_proxy, self._firewall)),
        ]
        action, subject = dice.choice(choices)
        if action in (self._put_bad_change, self._restore, self._stop_cluster) and not self._faults:
            for _ in range(
                dice.choice((0, 15, 15))
            ):  # Invariants 3 and 6 start from a quiet fleet.
                self.loop.run_for(0 if self._is_quiet() else 1)
        was_quiet = self._is_quiet()
        if subject in self._faults or not self.store.is_up:
            return
        self._record(action.__name__, subject)
        if action in (self._restore, self._stop_cluster):
            self.checks.is_frozen |= was_quiet
            self.checks.floors.clear()
        elif not isinstance(subject, JobProxy):
            self._forget_expectations()
        if action == self._put_bad_change and was_quiet:
            self.checks.floors[job] = self.checks.read_status(job).desired
        self._acted_s = self.loop.now_s
        if undo := action(subject):
            self._faults[subject] = undo
            delay_s = dice.choice((1, 5, 15, 45, 80))
            self.trace[-1] += f" for {delay_s}"
            self.loop.call_later(delay_s, lambda: self._faults.pop(subject, lambda: None)())
        if self.checks.floors or self.checks.is_frozen:
            self.checks.stats["changes and outages of a quiet fleet"] += 1
            self.loop.run_for(10 if self.checks.is_frozen else 4)

    def _record(self, action: str, subject: object) -> None:
        self.trace.append(f"{self.loop.now_s:.2f} {action} {getattr(subject, 'name', subject)}")
        self.checks.stats[action.strip("_").replace("_", " ")] += 1

    def _forget_expectations(self) -> None:
        self.checks.is_frozen = False
        self.checks.floors.clear()

    # The end

    def _repair(self) -> None:
        self._acted_s = self.loop.now_s
        self._put_secret()
        for host in self.hosts:
            self.store.delete("settings", DRAINS_PREFIX + host.name)
            self._enroll(host)
        self._put_extra_route("elsewhere", tls=self._has_extra_route)  # It must not block the jobs.
        for job in JOBS:
            # The deadline must outlast the silence of an agent after a reboot.
            self._update(job, deadline_s=SETTLE_S)

    def _wait_until(self, condition: Callable[[], bool], goal: str) -> None:
        for _ in range(SETTLE_S):
            self.loop.run_for(1)
            if condition():
                return
        statuses = [self.checks.read_status(job) for job in self.store.tables["jobs"]]
        raise Violation(f"7: the jobs do not {goal}: {statuses}")

    def _is_settled(self) -> bool:
        return all(self.checks.read_status(j).state != "rolling" for j in self.store.tables["jobs"])

    def _is_quiet(self) -> bool:
        """Return whether exactly the desired replicas run, and every proxy serves them."""
        if (
            self._faults
            or self.loop.now_s < self._acted_s + 2
            or self.store.count("jobs") < len(JOBS)
        ):
            return False
        for job in JOBS:
            status = self.checks.read_status(job)
            configs = [item.config for host in self.hosts for item in host.list_running(job)]
            upstreams = sorted(f"{each.address}:{each.host_ports['http']}" for each in configs)
            if (
                status.state != "stable"
                or [config.digest for config in configs] != [status.version] * status.desired
                or any(sorted(proxy.upstreams.get(job, ())) != upstreams for proxy in self.proxies)
            ):
                return False
        return True

    # Changes

    def _put_job(self, job: str, spec: dict[str, Any]) -> None:
        self.trace.append(str({key: value for key, value in spec.items() if key != "update"}))
        self.store.put("jobs", Job(job, spec, {}, 1, 0, 0, 0))

    def _update(self, job: str, **update: float) -> None:
        spec = self._specs.get(job) or {
            "run_by": "heroctl",
            "command": [job],
            "ports": {"http": 80},
            "update": _UPDATE,
            **({"replicas": 2, "secrets": {"KEY": "key"}} if job == "web" else {}),
            **({"host_ports": {"http": 5432}} if job == "db" else {}),
        }
        health = {"port": "http", "path": self.dice.choice(("/ok", "/ok", "/okay"))}
        self._specs[job] = spec | {"env": {"V": self.dice.choice("123")}, "health": health}
        self._put_job(job, self._specs[job] | {"update": _UPDATE | update})

    def _move(self, job: str) -> None:
        spec = {k: v for k, v in self._specs[job].items() if k not in ("machines", "replicas")}
        size = self.dice.randint(1, 3) if job == "web" else 1
        is_pinned = self.dice.random() < 0.6
        spec |= {"machines": self.dice.sample("abc", size)} if is_pinned else {"replicas": size}
        self._specs[job] = spec
        self._put_job(job, spec)

    def _put_bad_change(self, job: str) -> None:
        is_good = (row := self.store.find("jobs", job)) and row.spec | {
            "update": _UPDATE
        } == self._specs[job]
        changes: list[dict[str, Any]] = [
            {"image": "no-machine-has-an-engine"},
            {"machines": ["typo"]},
            {"health": {"port": "http", "path": "/typo"}},
            {"env": {"V": "hang"}},
            {"env": {"V": "crash"}},
        ]
        change = self.dice.choice(changes)
        if not is_good or (job == "db" and "env" in change):
            self.checks.floors.clear()  # It stops before its new version can be tried.
        spec = self._specs[job] | change
        self._put_job(
            job, {k: v for k, v in spec.items() if k != "replicas" or "machines" not in spec}
        )

    def _stop_job(self, job: str) -> None:
        running = [
            host.name for host in self.hosts if host.list_instances(job) or host.glob(f"{job}.json")
        ]
        self.checks.unheld |= {(name, job) for name in running}
        if self.dice.random() < 0.5:
            self.store.delete("jobs", job)
        else:
            spec = {key: value for key, value in self._specs[job].items() if key != "machines"}
            self._put_job(job, spec | {"replicas": 0})

    def _add_route(self, job: str) -> None:
        self._has_extra_route = True
        self._put_extra_route(job, tls=self.dice.random() < 0.7)

    def _put_extra_route(self, job: str, *, tls: bool) -> None:
        self.store.put("ingress", IngressRoute("extra", "extra", "/", job, 80, tls, 0, 0, 0))

    def _put_secret(self, _: object = None) -> None:
        stamp = next(self._numbers)
        self.store.put("secrets", Secret("key", {"jobs": "*"}, 1, 0, 0, stamp, b"value"))

    def _delete_secret(self, _: object) -> None:
        self.store.delete("secrets", "key")

    def _drain(self, host: JobHost) -> _Undo:
        self.store.put("settings", Setting(DRAINS_PREFIX + host.name, True, 1, 0, 0, 0))
        return lambda: self.store.delete("settings", DRAINS_PREFIX + host.name)

    # Faults of the cluster

    def _save(self, _: object) -> None:
        self._backup = self.store.save()

    def _restore(self, _: object) -> None:
        # A restore undoes the deletion of a node, which was the only sign that its jobs had left.
        self.checks.may_be_duplicated |= self._has_deleted_node
        self.store.restore(self._backup)

    def _stop_cluster(self, _: object) -> _Undo:
        self.store.is_up = False
        resumptions = [self._silence(host) for host in self.hosts if host not in self._faults]

        def start() -> None:
            self.store.elect_leader()
            for resume in resumptions:
                resume()

        return start

    def _start_scheduler(self) -> None:
        self._scheduler = StoreClient(self.store, StoreLink(latency_s=self.dice.choice((0.1, 0.8))))
        JobReconciler(cast("Any", self._scheduler), self.loop.monotonic).start()

    def _stop_scheduler(self, _: object) -> _Undo:
        cast("StoreClient", self._scheduler).is_alive = False
        return self._start_scheduler

    # Faults of a machine

    def _enroll(self, host: JobHost) -> None:
        if self.store.find("nodes", host.name) is None:
            self.store.put("nodes", Node(host.name, host.address, {}, {}, 0, 0, 0))

    def _silence(
        self, host: JobHost, resume: Callable[[], None] = lambda: None
    ) -> Callable[[], None]:
        """Record that a machine's agent does not reach the cluster until the result is called."""
        self.checks.silent_until_s[host] = math.inf

        def end() -> None:
            self.checks.silent_until_s[host] = self.loop.now_s + RECONNECT_S
            resume()

        return end

    def _crash_replica(self, host: JobHost) -> None:
        for instance in host.list_running(self.dice.choice(JOBS)):
            host.exit(instance.config)

    def _stop_agent(self, host: JobHost) -> _Undo:
        host.stop_agent()
        return self._silence(host, host.start_agent)

    def _reboot(self, host: JobHost) -> _Undo:
        host.power_off()
        return host.start_agent

    def _step_clock(self, host: JobHost) -> None:
        host.clock_offset_s += self.dice.choice((-3600, 3600))
        host.start_agent()

    def _partition(self, host: JobHost) -> _Undo:
        host.link.is_connected = False
        if self.dice.random() < 0.3:
            host.power_off()
            host.start_agent()

        def reconnect() -> None:
            host.link.is_connected = True
            cast("StoreClient", host.agent).reopen_watches()

        return self._silence(host, reconnect)

    def _clone(self, host: JobHost) -> _Undo:
        self.hosts.append(twin := host.clone())
        twin.start_agent()

        def remove() -> None:
            twin.power_off()
            self.hosts.remove(twin)

        return remove

    def _replace(self, host: JobHost) -> _Undo:
        """Switch a machine off and delete its node. It is switched on before it is enrolled."""
        host.power_off()
        self.store.delete("nodes", host.name)
        self._has_deleted_node = True
        self.checks.unheld |= {(host.name, job) for job in JOBS}
        self.loop.call_later(self.dice.choice((0.5, 4, 12)), host.start_agent)
        return lambda: self._enroll(host)

    def _fill_disk(self, host: JobHost) -> _Undo:
        host.is_full = True
        return lambda: setattr(host, "is_full", False)

    # Faults of a proxy

    def _stop_writer(self, proxy: JobProxy) -> _Undo:
        proxy.stop_writer()
        return proxy.start_writer

    def _cut_off_writer(self, proxy: JobProxy) -> _Undo:
        proxy.is_cut_off_by_load = True

        def reconnect() -> None:
            proxy.is_cut_off_by_load = False
            proxy.link.is_connected = True
            proxy.start_writer()

        return reconnect

    def _break_proxy(self, proxy: JobProxy) -> _Undo:
        proxy.is_broken = True
        return lambda: setattr(proxy, "is_broken", False)

    def _slow_proxy(self, proxy: JobProxy) -> _Undo:
        proxy.link.latency_s = 6.0
        return lambda: setattr(proxy.link, "latency_s", 0.1)

    def _firewall(self, proxy: JobProxy) -> _Undo:
        proxy.firewalled.add(self.dice.choice(self.hosts).address)
        return proxy.firewalled.clear
