"""The random histories of the simulation of automatic recovery."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from heroctl_core.crypto.keys import BackupKey

from .machines import Deployment
from .member_episodes import MemberEpisodes
from .operator import HintOperator
from .world import RecoveryWorld

_EPISODES: Final = 2
_RECOVERY_LIMIT_S: Final = 120.0
_ALL_STORED_S: Final = 65.0  # After this time, a running cluster has a current sign and backup.


class RecoveryHistory:
    """One first start, followed by disasters and a deploy. The operator settles after each."""

    def __init__(self, world: RecoveryWorld) -> None:
        self._world = world
        self._rng = world.rng
        self._production = world.production

    def run(self) -> None:
        """Run the history, or raise Violation."""
        world = self._world
        episodes: list[Callable[[], None]] = [
            self._lose_all_disks_without_other_faults,
            self._lose_one_disk,
            self._lose_all_disks,
            self._lose_all_disks_twice,
            self._lose_all_disks_during_a_key_change,
            self._lose_most_disks,
            self._lose_the_machines,
            self._lose_disks_after_running_without_recover,
            self._start_copy,
            self._start_copy_before_an_outage,
            self._start_copy_while_production_is_stopped,
        ]
        with world.connect_sign_writers():
            world.start_all(self._production)
            if self._rng.random() < 0.15:
                world.run_for(self._rng.uniform(5, 20))
                self._lose_all_disks()
            self._settle()
            for episode in self._rng.sample(episodes, _EPISODES):
                name = episode.__name__.strip("_").replace("_", " ")
                world.record(name)
                world.stats[f"episodes: {name}"] += 1
                world.has_large_state = self._rng.random() < 0.5
                episode()
                if world.stats["automatic restores of the copy"]:
                    return  # It was allowed to, and the manual states that risk.
                self._settle()
            if len(self._production.machines) > 1:
                MemberEpisodes(world, self._settle).run()

    def _settle(self) -> None:
        """Let the operator end all waits, and then replace the machines that are gone."""
        world = self._world
        operator = HintOperator(world, self._production)
        operator.settle()
        world.repair_buckets()
        for machine in self._production.machines:
            machine.is_gone = False
        operator.settle()
        world.run_for(_ALL_STORED_S)

    # -- Faults

    def _run_with_faults(self, deployment: Deployment, seconds: float) -> None:
        """Run with crashes, partitions and outages. A bucket may stay unreadable afterwards."""
        world = self._world
        world.inject_fault = partial(self._inject_fault, deployment, self._rng.choice((0.3, 1, 3)))
        world.run_for(seconds)
        world.inject_fault = lambda: None
        for machine in deployment.machines:
            machine.is_isolated = False

    def _inject_fault(self, deployment: Deployment, intensity: float) -> None:
        world = self._world
        machine = self._rng.choice(deployment.machines)
        bucket = self._rng.choice(deployment.buckets)
        process = machine.process
        is_recovering = process is not None and (
            process.is_busy or not process.generations.confirmed
        )
        chance = self._rng.random()
        if chance < (0.15 if is_recovering else 0.005 * intensity):
            machine.process = None
            world.stats["crashes during a restore" if is_recovering else "crashes"] += 1
        elif chance > 1 - 0.005 * intensity:
            bucket.is_down = True
            world.stats["outages"] += 1
        elif chance > 1 - 0.01 * intensity:
            machine.is_isolated = True
            world.stats["partitions"] += 1
        elif chance < 0.3:
            bucket.is_down = False
            machine.is_isolated = False
        elif chance < 0.8:
            world.start(machine)

    def _wipe_all(self) -> None:
        for machine in self._production.machines:
            self._world.wipe(machine)
        self._world.stats["total losses"] += 1

    # -- Losses

    def _lose_all_disks_without_other_faults(self) -> None:
        world = self._world
        world.has_large_state = False
        self._wipe_all()
        world.start_all(self._production)
        if not world.run_until(lambda: world.is_serving(self._production), _RECOVERY_LIMIT_S):
            holds = [process.generations.hold for process in self._production.processes]
            world.fail(f"no recovery within {_RECOVERY_LIMIT_S:g} s: {holds}")

    def _lose_one_disk(self) -> None:
        world = self._world
        if len(self._production.machines) < 3:
            self._lose_all_disks()
            return
        for bucket in self._production.buckets:
            bucket.is_down = True
        world.wipe(self._rng.choice(self._production.machines))
        world.start_all(self._production)
        if not world.run_until(lambda: world.is_serving(self._production), _RECOVERY_LIMIT_S):
            world.fail("no recovery: a member needs a destination to rejoin")

    def _lose_all_disks(self) -> None:
        self._wipe_all()
        if self._rng.random() < 0.25:
            self._world.damage_latest_state()
            self._world.stats["damaged states"] += 1
        if self._rng.random() < 0.25:
            self._rng.choice(self._production.buckets).is_down = True
        self._run_with_faults(self._production, self._rng.uniform(20, 250))

    def _lose_all_disks_twice(self) -> None:
        world = self._world
        machines = self._production.machines
        self._wipe_all()
        world.start_all(self._production)
        world.run_until(lambda: any(machine.disk.header for machine in machines), 200)
        world.run_for(self._rng.choice((0, 2, 5, 7, 10, 15, 30)))
        world.stats["second losses"] += 1
        if self._rng.random() < 0.3:
            for machine in machines:
                if machine.disk.receipt is not None:  # The node that was to confirm the restore.
                    world.wipe(machine)
        else:
            self._wipe_all()
        self._run_with_faults(self._production, self._rng.uniform(20, 200))

    def _lose_all_disks_during_a_key_change(self) -> None:
        world = self._world
        machines = self._production.machines
        old_file = world.kit
        world.kit = [BackupKey(self._rng.randbytes(32)), *old_file]
        installed = machines[: self._rng.randint(1, 2 * len(machines))]
        for machine in installed:
            machine.keys = list(world.kit)
            machine.process = None
            world.start(machine)
            world.step()
        if installed == machines and self._rng.random() < 0.7:
            self._production.processes[0].cluster.key = world.kit[0]
            world.run_for(self._rng.uniform(0, 70))
        if self._rng.random() < 0.3:  # The machines are set up from an outdated copy of the key.
            for machine in machines:
                machine.keys = list(old_file)
        self._lose_all_disks()
        self._settle()
        for machine in machines:
            machine.keys = list(world.kit)
            machine.process = None
        world.start_all(self._production)

    def _lose_most_disks(self) -> None:
        """Keep one disk, whose machine starts late or never."""
        world = self._world
        survivor, *others = self._rng.sample(
            self._production.machines, len(self._production.machines)
        )
        survivor.process = None
        for machine in others:
            world.wipe(machine)
            world.start(machine)
        world.run_for(self._rng.uniform(20, 150))
        if others and self._rng.random() < 0.5:
            world.wipe(survivor)
            survivor.is_gone = True

    def _lose_the_machines(self) -> None:
        self._production.addresses = self._choose_other_addresses()
        for machine, address in zip(
            self._production.machines, self._production.addresses, strict=True
        ):
            machine.address = address
        self._lose_all_disks()

    def _choose_other_addresses(self) -> list[str]:
        network = f"10.{self._rng.randint(1, 255)}.{len(self._world.events)}"
        return [f"{network}.{number}:7101" for number in range(len(self._production.machines))]

    def _lose_disks_after_running_without_recover(self) -> None:
        world = self._world
        self._production.recovers = False
        for machine in self._production.machines:
            machine.process = None
        world.start_all(self._production)
        if self._rng.random() < 0.4:
            for bucket in self._production.buckets:
                bucket.delete_sign()  # It is as if the cluster had never had the setting.
        world.run_for(self._rng.uniform(30, 240))
        self._production.recovers = True
        self._lose_all_disks()

    # -- Copies

    def _add_copy(self) -> Deployment:
        """Return stopped machines with production's key and buckets, and mostly its addresses."""
        production = self._production
        is_identical = self._rng.random() < 0.8
        addresses = production.addresses if is_identical else self._choose_other_addresses()
        return self._world.add_deployment("the copy", production.buckets, addresses)

    def _remove_copy(self, copy: Deployment) -> None:
        world = self._world
        if world.stats["automatic restores of the copy"]:
            return
        world.repair_buckets()
        world.start_all(self._production)
        world.run_for(10)
        if not world.stats["automatic restores of the copy"]:
            HintOperator(world, copy).settle()
        world.deployments.remove(copy)

    def _stop_production(self) -> None:
        for machine in self._production.machines:
            machine.process = None

    def _start_copy(self) -> None:
        """Run a copy beside production, and then through a long stop of production."""
        copy = self._add_copy()
        self._run_with_faults(copy, self._rng.uniform(40, 130))
        self._stop_production()
        if self._rng.random() < 0.5:
            for machine in copy.machines:
                machine.process = None
        self._run_with_faults(copy, self._rng.uniform(60, 150))
        self._remove_copy(copy)

    def _start_copy_before_an_outage(self) -> None:
        world = self._world
        copy = self._add_copy()
        world.start_all(copy)
        world.run_for(self._rng.uniform(0, 12))
        for bucket in copy.buckets:
            bucket.is_down = True
        world.run_for(self._rng.uniform(60, 130))
        world.has_large_state = False
        self._remove_copy(copy)

    def _start_copy_while_production_is_stopped(self) -> None:
        """Let production return at about the time at which the copy would take over."""
        world = self._world
        copy = self._add_copy()
        self._stop_production()
        world.start_all(copy)
        world.has_large_state = True
        return_s = world.now_s + self._rng.uniform(70, 120)

        def start_production_when_due() -> None:
            if world.now_s >= return_s and not world.stats["automatic restores of the copy"]:
                world.start_all(self._production)

        world.inject_fault = start_production_when_due
        world.run_for(150)
        world.inject_fault = lambda: None
        self._remove_copy(copy)
