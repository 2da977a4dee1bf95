"""Invariant 8 of the job simulation: jobs can be reached and fixed while failures never end.

A machine, one of two writers and the health of running versions are lost for good, in any order and
combination, also during drains and rollouts. A good version is then put, and nothing is repaired.

- 8a: Within 60 s, every live proxy reaches a healthy replica, if one runs.
- 8b: Within 60 s, the good version runs, unless a healthy replica waits for the dead writer, or a
  job that may not overlap must leave the dead machine.
- 8c: Within 240 s, every unfinished job has an alert.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from heroctl_core.alerts import job_rules
from heroctl_core.alerts.rules import RULES
from heroctl_core.values.jobs.allocation import ALLOCATIONS_PREFIX
from heroctl_core.values.jobs.proxy_record import PROXIES_PREFIX

from .invariants import Violation
from .job_hosts import JobHost, JobProxy, simulate_system_calls
from .jobs import JOBS, PAUSES_S, JobWorld

RECOVERY_S = 60  # A machine is lost after 35 s, and the survivors are then updated in turn.
ALERT_S = 180  # more than the longest deadline with its drain and stop
_FIX = "fix"
_JOB_RULES = [rule for rule in RULES if rule.find.__module__ == job_rules.__name__]


class LossWorld(JobWorld):
    """One history of permanent failures. The safety invariants are checked throughout."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.proxies[1:] = [JobProxy(self.store, "spare", self.hosts)]
        self._dead_host: JobHost | None = None
        self._dead_proxy: JobProxy | None = None
        self._short_s = dict.fromkeys(JOBS, 0)  # how long each job has had too few replicas

    def run(self) -> None:
        """Run the history, and raise Violation if an invariant fails."""
        with simulate_system_calls(self.loop):
            self._set_up()
            self._choose_specs()
            self._inject_losses()
            for job in JOBS:
                self._put_version(job, _FIX)
            self._observe(RECOVERY_S)
            self._check_service()
            self._await_alerts()
            self._check_service()
            self._remove_the_dead()

    def _choose_specs(self) -> None:
        dice = self.dice
        pinned = {"machines": dice.sample("abc", 2)}
        del self._specs["web"]["replicas"]
        self._specs["web"] |= dice.choice([pinned, *({"replicas": n} for n in (1, 2, 3, 3))])
        if dice.random() < 0.25:
            self._specs["db"] |= pinned
            self.checks.may_be_duplicated = True
        # The longer deadline shows that recovery does not depend on a rollback.
        update = self._specs["web"]["update"] | {"deadline_s": dice.choice((10, 90))}
        for job in JOBS:
            self._specs[job]["update"] = update
            self._put_job(job, self._specs[job])
        self._wait_until(self._is_quiet, "start")

    def _inject_losses(self) -> None:
        dice = self.dice
        losses = [self._lose_machine, self._lose_writer, self._lose_health]
        events = dice.sample(losses, dice.randint(1, 3))
        events += dice.sample([self._begin_drain, self._begin_rollouts], dice.randint(0, 2))
        dice.shuffle(events)
        for event in events:
            self._record(event.__name__, event())
            self.loop.run_for(dice.choice((*PAUSES_S, 40)))

    # Each event returns its subject.

    def _lose_machine(self) -> object:
        self._dead_host = self.dice.choice(self.hosts)
        self._dead_host.power_off()
        return self._dead_host

    def _lose_writer(self) -> object:
        self._dead_proxy = self.dice.choice(self.proxies)
        self._dead_proxy.stop_writer()
        return self._dead_proxy

    def _lose_health(self) -> object:
        configs = [item.config for host in self.hosts for item in host.list_running()]
        versions = sorted({config.version.spec.env["V"] for config in configs})
        broken = [version for version in versions if self.dice.random() < 0.8] or versions
        for host in self.hosts:
            host.unhealthy_versions.update(broken)
        return broken

    def _begin_drain(self) -> object:
        self._drain(host := self.dice.choice(self.hosts))
        return host

    def _begin_rollouts(self) -> object:
        for job in JOBS:
            self._put_version(job, self.dice.choice(("next", "next", "next", "hang", "crash")))
        return JOBS

    def _put_version(self, job: str, version: str) -> None:
        self._put_job(job, self._specs[job] | {"env": {"V": version}})

    # The invariant

    def _check_service(self) -> None:
        for job in JOBS:
            healthy = self._list_healthy(job)
            status = self.checks.read_status(job)
            for proxy in self.proxies:
                is_reached = not healthy.keys().isdisjoint(proxy.upstreams[job])
                if healthy and proxy is not self._dead_proxy and not is_reached:
                    raise Violation(f"8a: proxy {proxy.name} reaches no healthy {job}: {status}")
            if _FIX not in healthy.values() and not self._may_wait(job):
                raise Violation(f"8b: the good version of {job} does not run: {status}")

    def _may_wait(self, job: str) -> bool:
        """Return whether a replica is held for the dead writer, or could be duplicated."""
        if self._dead_proxy and self._list_healthy(job):
            return True
        placed = self.store.find("settings", ALLOCATIONS_PREFIX + job).value["machines"]
        must_move = job == "db" and "machines" not in self._specs[job]
        return must_move and self._dead_host is not None and self._dead_host.name in placed

    def _await_alerts(self) -> None:
        for _ in range(ALERT_S):
            if not (silent := [j for j in JOBS if not self._is_finished_or_alerted(j)]):
                return
            self._observe(1)
        status = self.checks.read_status(silent[0])
        raise Violation(f"8c: {silent[0]} is unfinished, but has no alert: {status}")

    def _is_finished_or_alerted(self, job: str) -> bool:
        status = self.checks.read_status(job)
        facts = SimpleNamespace(jobs={job: status}, short_of_replicas=self._short_s, now_ms=0)
        has_alert = any(rule.find(cast("Any", facts)) for rule in _JOB_RULES)
        return has_alert or (status.state == "stable" and self._runs_only_the_fix(job))

    def _remove_the_dead(self) -> None:
        """Run `ingress forget` and `node delete`, which must finish the rollouts."""
        if self._dead_proxy:
            self.proxies.remove(self._dead_proxy)
            self.store.delete("settings", PROXIES_PREFIX + self._dead_proxy.name)
        if self._dead_host:
            self.store.delete("nodes", self._dead_host.name)
        self._wait_until(
            lambda: all(map(self._runs_only_the_fix, JOBS)) and self._is_settled(),
            "finish after the dead are removed",
        )

    def _runs_only_the_fix(self, job: str) -> bool:
        """Return whether only the good version runs, and every live proxy uses all its replicas."""
        configs = [item.config for host in self.hosts for item in host.list_running(job)]
        return {config.version.spec.env["V"] for config in configs} == {_FIX} and all(
            self._list_healthy(job).keys() == set(proxy.upstreams[job])
            for proxy in self.proxies
            if proxy is not self._dead_proxy
        )

    def _list_healthy(self, job: str) -> dict[str, str]:
        """Return the version of each process that works, by upstream. No report is trusted."""
        return {
            f"{host.address}:{item.config.host_ports['http']}": version
            for host in self.hosts
            for item in host.list_running(job)
            if (version := item.config.version.spec.env["V"]) not in host.unhealthy_versions
        }

    def _observe(self, seconds: int) -> None:
        """Let time pass, and measure shortages as a node does for its alerts."""
        for _ in range(seconds):
            self.loop.run_for(1)
            for job in JOBS:
                status = self.checks.read_status(job)
                is_short = status.running < status.desired
                self._short_s[job] = self._short_s[job] + 1 if is_short else 0
