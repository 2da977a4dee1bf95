"""Deploys and faults of a running cluster, whose members take turns to store the sign of life."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import WrongKey
from heroctl_core.recovery.automatic.sign_of_life import open_sign

from .buckets import CLUSTER
from .machines import Machine, Process
from .world import STEP_S, RecoveryWorld

_RECOVERY_LIMIT_S: Final = 120.0
_FAILURES: Final = (["read_start"], ["put_bytes"], ["read_start", "put_bytes"])


class MemberEpisodes:
    """One episode of a serving cluster with several members."""

    def __init__(self, world: RecoveryWorld, settle: Callable[[], None]) -> None:
        self._world = world
        self._rng = world.rng
        self._settle = settle
        self._production = world.production
        self._machines = world.production.machines
        self._suspended: dict[Machine, tuple[Process, float]] = {}

    def run(self) -> None:
        """Run the episode, or raise Violation."""
        world = self._world
        world.has_large_state = False
        new_key = BackupKey(self._rng.randbytes(32))
        world.kit = [new_key, *world.kit]
        for machine in self._machines:  # Each member gets its own phase.
            world.stop(machine)
            machine.keys = list(world.kit)
            world.start(machine)
            world.run_for(self._rng.uniform(1, 20))
        episodes = (self._disturb_members, self._replace_members, self._change_key_and_stop)
        episode = self._rng.choices(episodes, (2, 1, 1))[0]
        name = episode.__name__.strip("_").replace("_", " ")
        world.record(name)
        world.stats[f"episodes: {name}"] += 1
        episode()

    def _disturb_members(self) -> None:
        world = self._world
        for _ in range(20):
            self._disturb(self._rng.choice(self._machines))
            world.run_for(self._rng.uniform(0, 20))
        for machine in self._machines:
            self._repair(machine)
        world.run_for(35)
        self._check_one_member_signs()

    def _disturb(self, machine: Machine) -> None:
        world = self._world
        chance = self._rng.random()
        if machine.process is None or machine.failing_requests:
            self._repair(machine)
        elif chance < 0.5:
            self._suspended[machine] = machine.process, world.now_s
            machine.process = None
            world.stats["suspended members"] += 1
        elif chance < 0.7:
            world.stop(machine)
        else:
            bucket = self._rng.choice(self._production.buckets)
            machine.failing_requests = {(bucket.name, each) for each in self._rng.choice(_FAILURES)}
            world.stats["members with failing requests"] += 1

    def _repair(self, machine: Machine) -> None:
        machine.failing_requests.clear()
        if machine in self._suspended:
            machine.process, since_s = self._suspended.pop(machine)
            if self._rng.random() < 0.5:
                machine.process.signer.stopped_s += self._world.now_s - since_s
                self._world.stats["suspended members whose clock stood still"] += 1
        self._world.start(machine)

    def _check_one_member_signs(self) -> None:
        bucket = self._production.readable_buckets[0]
        bucket.sign_uploads = 0
        self._world.run_for(60)
        # Two members that are due in the same step may both sign once.
        if bucket.sign_uploads > 4:
            self._world.fail(f"cost: the sign was stored {bucket.sign_uploads} times in a minute")

    def _replace_members(self) -> None:
        """Give each member an empty disk in turn, with or without a readiness probe."""
        world = self._world
        cluster = self._production.processes[0].cluster
        has_probe = len(self._machines) > 2 and self._rng.random() < 0.6
        for machine in self._machines:
            world.stop(machine)
            world.wipe(machine)
            world.run_for(self._rng.uniform(0, 20))
            world.start(machine)
            if has_probe:
                self._expect_service()
            else:
                world.run_for(self._rng.uniform(0, 10))
        if has_probe and self._production.processes[0].cluster is not cluster:
            world.fail("takeover: a rolling replacement has restored the backups")
        self._settle()

    def _change_key_and_stop(self) -> None:
        """Stop all members directly after a key change, and keep only the new key."""
        world = self._world
        cluster = self._production.processes[0].cluster
        cluster.key = world.kit[0]
        world.run_for(self._rng.choice((0, STEP_S)))
        for machine in self._machines:
            world.stop(machine)
            world.wipe(machine)
            machine.keys = [cluster.key]
        for bucket in self._production.buckets:
            bucket.store(world.describe_state(cluster))
            try:
                open_sign(bucket.read_sign(), CLUSTER, [cluster.key])
            except WrongKey:
                world.fail("no recovery: the last sign needs the retired key")
        world.start_all(self._production)
        self._expect_service()

    def _expect_service(self) -> None:
        world = self._world
        if not world.run_until(lambda: world.is_serving(self._production), _RECOVERY_LIMIT_S):
            holds = [process.generations.hold for process in self._production.processes]
            world.fail(f"no recovery within {_RECOVERY_LIMIT_S:g} s: {holds}")
