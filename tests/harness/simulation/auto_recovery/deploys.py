"""Deploy a real sole node on temporary disks, with crashes, suspensions and returning disks.

platform.py checks that no lock has two holders, and that an ordinary sign enforces the silence.
Most episodes end with a clean stop, after which an empty node must recover every write by itself.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Final

from heroctl_core.backup.storage.factory import CLAIMS
from heroctl_core.node.restores.sign_writer import describe_cluster
from heroctl_core.recovery.automatic.sign_of_life import build_sign_name, seal_sign
from heroctl_core.values.timeline_ids import format_timeline_id

from ..site import SimulatedSite
from ..threads import resume_process, suspend_process
from .instances import Instance
from .platform import Platform

_QUICK_S: Final = 10.0
_SLOW_S: Final = 130.0
_NOTICED_S: Final = 40.0  # By then, each running node has read the sign again.
# The holds after a kill between the claim and the first snapshot, which need an operator.
_UNFINISHED_RECOVERY: Final = ("an earlier recovery has claimed", "the last sign of life is of")


def _is_change(step: str) -> bool:
    """Return whether a crash at this step leaves something else than one at the step before."""
    return step.startswith(("at a sync", "after put", "after delete"))


def _is_about_claims(step: str) -> bool:
    return step.endswith((".alive", ".claim", CLAIMS))


class DeployHistory:
    """A first start, and one episode."""

    def __init__(self, site: SimulatedSite, rng: Random, stats: Counter[str]) -> None:
        self._site = site
        self._rng = rng
        self._stats = stats
        self._step = 0
        self._platform = Platform(site, rng, stats)

    def run(self, episode: str, step: int) -> None:
        """Run the named episode. `step` says where it interrupts a process, if it does."""
        self._step = step
        self._site.record(episode)
        self._count(episode)
        if len(self._platform.buckets) > 1:
            self._count("with a second destination")
        with self._platform.connect():
            first = self._platform.start()
            self._expect_open(first, set(), _QUICK_S)
            DEPLOYS[episode][0](self, first)

    # -- Steps

    def _count(self, situation: str) -> None:
        self._stats[f"deploys: {situation}"] += 1

    def _describe_hold(self, instance: Instance) -> str:
        assert instance.node is not None
        return "; ".join(instance.node._runtime.status().warnings)

    def _expect_open(self, instance: Instance, writes: set[str], seconds: float) -> None:
        platform = self._platform
        is_timely = platform.run_until(lambda: instance.is_open, seconds)
        if not platform.run_until(lambda: instance.is_open, _SLOW_S):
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
        is_quick = old.has_started_empty and not old.is_old_release
        self._expect_open(new, old.writes, _QUICK_S if is_quick else _SLOW_S)
        return new

    def _expect_lock(self, instance: Instance, seconds: float) -> None:
        if not self._platform.run_until(lambda: instance.has_lock, seconds):
            self._site.fail(f"no lock: {instance.name} grants none within {seconds:g} s")

    def _run_to_step(self, instance: Instance, counts_step: Callable[[str], bool]) -> None:
        """Let an instance open until it is suspended at the step of this history."""
        instance.suspend_at(self._step, counts_step)
        self._platform.run_until(lambda: instance.suspended_at or instance.is_open, _SLOW_S)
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
        platform = self._platform
        platform.run_for(self._rng.choice((0, 0.5, 4, 8)))
        resume_process(new.name)
        platform.run_for(6)
        self._repair_requests()
        platform.run_for(12)
        if "contested" not in (old.fencing, new.fencing):
            platform.run_for(_NOTICED_S)
        serving = [each for each in (old, new) if each.fencing == "serving"]
        if len(serving) != 1:
            self._site.fail(f"split brain or no service: {old.fencing} and {new.fencing}")
        winner = serving[0]
        self._count("old nodes that continued" if winner is old else "old nodes that gave way")
        if winner is old:
            new.kill()
            self._expect_lock(old, _SLOW_S)
        else:
            old.stop()
        self._expect_open(winner, set(), _SLOW_S)
        self._redeploy(winner)

    def _wake(self, instance: Instance) -> None:
        has_clock_stopped = self._rng.random() < 0.5
        situation = f"wakes with a {'stopped' if has_clock_stopped else 'running'} clock"
        self._site.record(f"{instance.name} {situation}")
        self._count(situation)
        instance.is_unfenced = True
        resume_process(instance.name, has_clock_stopped=has_clock_stopped)

    # -- Episodes

    def stop_cleanly(self, instance: Instance) -> None:
        """Deploy several releases, some of which exit immediately or leave their lock behind."""
        pause_ends_s = 0.0
        for _ in range(3):
            if self._rng.random() < 0.6:
                self._platform.run_for(self._rng.uniform(0, 4))
            instance.keeps_lock = self._rng.random() < 0.3
            old = instance
            instance = self._redeploy(old)
            if old.has_lock:
                self._count("final signs with a held lock")
                pause_ends_s = time.time() + _SLOW_S
        self._expect_lock(instance, max(3, pause_ends_s - time.time() + 10 * bool(pause_ends_s)))

    def crash_after_opening(self, first: Instance) -> None:
        second = self._redeploy(first)
        second.kill()
        self._expect_open(self._platform.start(), first.writes, _SLOW_S)

    def crash_while_opening(self, first: Instance) -> None:
        platform = self._platform
        platform.run_for(1)
        first.keeps_lock = self._rng.random() < 0.5
        first.stop()
        crashed = platform.start()
        self._run_to_step(crashed, _is_change)
        crashed.kill()
        keeps_disk = self._rng.random() < 0.6
        last = platform.start(crashed.disk if keeps_disk else None)
        platform.run_until(lambda: last.is_open, _SLOW_S)
        is_unfinished = any(words in self._describe_hold(last) for words in _UNFINISHED_RECOVERY)
        if is_unfinished and not (keeps_disk or crashed.is_open):
            self._count("kills after a claim that need an operator")
            return
        self._expect_open(last, first.writes, 0)
        platform.run_for(12)
        if last.fencing != "serving":
            self._site.fail(f"no recovery: {self._describe_hold(last)}")

    def crash_while_closing(self, first: Instance) -> None:
        self._platform.run_for(self._rng.uniform(1, 4))
        first.suspend_at(self._step, _is_change)
        self._stop_badly(first)
        self._count("stops interrupted" if first.suspended_at else "beyond the last step")

    def stop_with_failing_requests(self, first: Instance) -> None:
        self._platform.run_for(self._rng.uniform(1, 4))
        first.failure_rate = 0.5
        if self._rng.random() < 0.3:
            first.failure_rate = 0.0
            first.fails = lambda _bucket, _operation, kind: kind == ".piece"
        self._stop_badly(first)

    def _stop_badly(self, first: Instance) -> None:
        """Check that a final sign, if there is one, covers every write and fences its disk."""
        platform = self._platform
        first.keeps_lock = self._rng.random() < 0.3
        first.stop()
        first.kill()
        if self._rng.random() < 0.3:
            restarted = platform.start(first.disk)
            self._expect_open(restarted, first.writes, _QUICK_S)
            self._expect_lock(restarted, _QUICK_S)
            return
        promised = first.writes if first.has_final_sign else set()
        self._expect_open(platform.start(), promised, _SLOW_S)
        if first.has_final_sign:
            platform.start(first.disk).fails = lambda *_: True
        platform.run_for(5)

    def return_old_disk(self, first: Instance) -> None:
        platform = self._platform
        platform.run_for(1)
        first.stop()
        new = platform.start()
        self._run_to_step(new, _is_about_claims)
        old = platform.start(first.disk)
        self._disturb_requests(self._rng.choice((old, old, new)))
        self._settle_rivals(old, new)

    def wake_during_takeover(self, old: Instance) -> None:
        platform = self._platform
        platform.run_for(self._rng.choice((3, 100)))
        suspend_process(old.name)
        new = platform.start()
        platform.run_for(88)
        self._run_to_step(new, _is_about_claims)
        self._disturb_requests(old)
        self._wake(old)
        self._settle_rivals(old, new)

    def return_between_deploys(self, old: Instance) -> None:
        """Let a replaced node run when its successor has stopped, and cannot repair the sign."""
        platform = self._platform
        if is_suspended := self._rng.random() < 0.6:
            platform.run_for(self._rng.choice((3, 100)))
            suspend_process(old.name)
            new = platform.start()
            self._expect_open(new, set(), _SLOW_S)
        else:
            new = self._redeploy(old)
        platform.run_for(1)
        new.stop()
        if is_suspended:
            self._wake(old)
        else:
            old = platform.start(old.disk)
        self._disturb_requests(old)
        platform.run_for(12)
        self._repair_requests()
        if not platform.run_until(lambda: old.is_open and old.fencing == "contested", _NOTICED_S):
            self._site.fail(f"split brain: {old.name} has not given way")
        self._count("old nodes that gave way")
        old.stop()
        self._expect_open(platform.start(), new.writes, _SLOW_S)

    def overlap(self, old: Instance) -> None:
        """Start the successor first, so that it reads an ordinary sign and then the final one."""
        platform = self._platform
        new = platform.start()
        platform.run_for(self._rng.uniform(2, 20))
        old.stop()
        self._expect_open(new, old.writes, _SLOW_S)

    def roll_back_to_old_release(self, first: Instance) -> None:
        platform = self._platform
        waiting = platform.start()
        waiting.is_old_release = True
        platform.run_for(3)
        first.stop()
        platform.run_for(12)
        if "another cluster was running" not in self._describe_hold(waiting):
            self._site.fail("0.9.0 has not counted the final sign as a change")
        waiting.kill()
        old = platform.start(self._rng.choice((first.disk, None)))
        old.is_old_release = True
        self._expect_open(old, first.writes, _SLOW_S)
        platform.run_for(20)
        old.stop()
        self._expect_open(platform.start(), first.writes, _SLOW_S)

    def sign_as_restore_test(self, established: Instance) -> None:
        """Store the sign of a later generation beside a node that has signed without a gap."""
        platform = self._platform
        platform.run_for(self._rng.uniform(95, 125))
        node = established.node
        assert node is not None
        sign = describe_cluster(node._runtime)
        assert sign is not None
        timeline = format_timeline_id(node._runtime.status().cluster_id, 2, "0" * 16)
        cluster = node.config.cluster.name
        sealed = seal_sign(replace(sign, timeline=timeline), cluster, node._keys.all_keys[0])
        self._site.storages["main", CLAIMS].put_bytes(build_sign_name(cluster), sealed)
        established.failure_rate = 0.1
        platform.run_for(_NOTICED_S)
        if established.fencing != "serving":
            self._site.fail("no service: an established node has given way")


# Each episode, and a number of steps that goes beyond the last one with two destinations.
DEPLOYS: Final[dict[str, tuple[Callable[[DeployHistory, Instance], None], int]]] = {
    "clean stops in a row": (DeployHistory.stop_cleanly, 16),
    "crash after opening": (DeployHistory.crash_after_opening, 3),
    "crash while opening": (DeployHistory.crash_while_opening, 64),
    "crash while closing": (DeployHistory.crash_while_closing, 10),
    "failing stop": (DeployHistory.stop_with_failing_requests, 16),
    "old disk": (DeployHistory.return_old_disk, 60),
    "suspension": (DeployHistory.wake_during_takeover, 48),
    "late return": (DeployHistory.return_between_deploys, 20),
    "overlap": (DeployHistory.overlap, 4),
    "0.9.0": (DeployHistory.roll_back_to_old_release, 4),
    "restore test": (DeployHistory.sign_as_restore_test, 4),
}


def choose_case(number: int) -> tuple[str, int]:
    """Return an episode and a step. Consecutive numbers go through all of them in a mixed order."""
    cases = [(name, step) for name, (_, steps) in DEPLOYS.items() for step in range(steps)]
    Random(0).shuffle(cases)
    return cases[number % len(cases)]
