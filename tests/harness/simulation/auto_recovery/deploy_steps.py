"""The steps and expectations that the episodes of deploys share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Final

from heroctl_core.backup.storage.factory import CLAIMS

from ..site import SimulatedSite
from ..threads import resume_process
from .instances import Instance
from .platform import Platform

QUICK_S: Final = 10.0
SLOW_S: Final = 130.0
NOTICED_S: Final = 40.0  # By then, each running node has read the sign again.


def is_change(step: str) -> bool:
    """Return whether a crash at this step leaves something else than one at the step before."""
    return step.startswith(("at a sync", "after put", "after delete"))


def is_about_claims(step: str) -> bool:
    return step.endswith((".alive", ".claim", CLAIMS))


class DeploySteps:
    """The platform of one history, and the step at which it interrupts a process."""

    def __init__(self, site: SimulatedSite, rng: Random, stats: Counter[str]) -> None:
        self._site = site
        self._rng = rng
        self._stats = stats
        self._step = 0
        self._platform = Platform(site, rng, stats)

    def _count(self, situation: str) -> None:
        self._stats[f"deploys: {situation}"] += 1

    def _describe_hold(self, instance: Instance) -> str:
        assert instance.node is not None
        return "; ".join(instance.node._runtime.status().warnings)

    def _expect_open(self, instance: Instance, writes: set[str], seconds: float) -> None:
        platform = self._platform
        is_timely = platform.run_until(lambda: instance.is_open, seconds)
        if not platform.run_until(lambda: instance.is_open, SLOW_S):
            self._site.fail(f"no recovery: {self._describe_hold(instance)}")
        if lost := writes - instance.writes:
            self._site.fail(f"lost writes: {instance.name} is missing {len(lost)}")
        if not is_timely:
            self._site.fail(f"slow start: {instance.name} took more than {seconds:g} s")

    def _redeploy(self, old: Instance) -> Instance:
        """Stop an instance while the buckets work, and return its successor with every write."""
        old.stop()
        self._count("clean stops")
        if old.has_final_sign and not old.has_started_empty:
            self._site.fail("takeover: the final sign of a restarted node invites a copy")
        new = self._platform.start()
        is_quick = old.has_started_empty
        self._expect_open(new, old.writes, QUICK_S if is_quick else SLOW_S)
        if is_quick:
            self._platform.checks.check_reads(new)
        return new

    def _expect_lock(self, instance: Instance, seconds: float) -> None:
        if not self._platform.run_until(lambda: instance.has_lock, seconds):
            self._site.fail(f"no lock: {instance.name} grants none within {seconds:g} s")

    def _run_to_step(self, instance: Instance, counts_step: Callable[[str], bool]) -> None:
        """Let an instance open until it is suspended at the step of this history."""
        instance.suspend_at(self._step, counts_step)
        self._platform.run_until(instance.has_halted_or_opened, SLOW_S)
        instance.cancel_suspension()
        self._count("starts interrupted" if instance.suspended_at else "beyond the last step")

    def _disturb_requests(self, instance: Instance) -> None:
        """Give some instances one problem with their requests."""
        chance = self._rng.random()
        bucket = self._rng.choice(self._platform.buckets)
        if chance < 0.25:
            instance.failure_rate = 0.3
        elif chance < 0.4:
            self._site.record(f"{instance.name} cannot reach {bucket}")
            self._count("outages")
            instance.fails = lambda where, *_: where == bucket
        elif chance < 0.55:
            self._site.record(f"the network of {instance.name} is down until its first upload")
            self._count("outages that end between a read and an upload")
            instance.fails = self._fail_until_upload

    def _fail_until_upload(self, _bucket: str, operation: str, _kind: str) -> bool:
        if operation.startswith("put"):
            self._repair_requests()
        return not operation.startswith("put")

    def _repair_requests(self) -> None:
        for instance in self._platform.instances.values():
            instance.failure_rate = 0.0
            instance.fails = lambda *_: False

    def _settle_rivals(self, old: Instance, new: Instance) -> None:
        """Check that exactly one of two instances keeps serving, and that it can be recovered."""
        winner = self._find_winner(old, new)
        if winner is old:
            new.kill()
            self._expect_lock(old, SLOW_S)
        else:
            old.stop()
        self._expect_open(winner, set(), SLOW_S)
        self._redeploy(winner)

    def _find_winner(self, old: Instance, new: Instance) -> Instance:
        """Let two instances run, and return the only one that keeps serving."""
        platform = self._platform
        platform.run_for(self._rng.choice((0, 0.5, 4, 8)))
        resume_process(new.name)
        platform.run_for(6)
        self._repair_requests()
        platform.run_for(12)
        if "contested" not in (old.fencing, new.fencing):
            platform.run_for(NOTICED_S)
        serving = [each for each in (old, new) if each.fencing == "serving"]
        if len(serving) != 1:
            self._site.fail(f"split brain or no service: {old.fencing} and {new.fencing}")
        winner = serving[0]
        self._count("old nodes that continued" if winner is old else "old nodes that gave way")
        return winner

    def _wake(self, instance: Instance) -> None:
        has_clock_stopped = self._rng.random() < 0.5
        situation = f"wakes with a {'stopped' if has_clock_stopped else 'running'} clock"
        self._site.record(f"{instance.name} {situation}")
        self._count(situation)
        instance.is_unfenced = True
        resume_process(instance.name, has_clock_stopped=has_clock_stopped)
