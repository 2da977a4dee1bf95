"""An operator who ends each wait by doing what its hint says, and nothing else."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from heroctl_core.errors import HeroctlError, RecoveryError, WrongKey
from heroctl_core.raft.generations.rules import Hold

from .buckets import OUTAGE_HINT, SIGN, Bucket, StoredState
from .machines import Deployment, Process

if TYPE_CHECKING:
    from .world import RecoveryWorld

_ROUNDS_MAX: Final = 12
_AUTOMATIC_S: Final = 180.0  # The silence, and the slowest download.
_EFFECT_S: Final = 15.0
_RESUME: Final = "heroctl cluster resume --others-destroyed"
_FORCE: Final = re.compile(
    rf"heroctl snapshot restore --latest --force-bootstrap( --allow-older)?, then {_RESUME}"
)


class HintOperator:
    """Brings one deployment back into service, once no more faults occur."""

    def __init__(self, world: RecoveryWorld, deployment: Deployment) -> None:
        self._world = world
        self._deployment = deployment

    def settle(self) -> None:
        """Follow hints until the deployment serves."""
        world = self._world
        deployment = self._deployment
        for _ in range(_ROUNDS_MAX):
            if not deployment.processes:
                world.start_all(deployment)
            if world.run_until(lambda: world.is_serving(deployment), _EFFECT_S):
                return
            holding = [each for each in deployment.processes if each.generations.hold is not None]
            if holding:
                self._end_wait(world.rng.choice(holding))
            else:
                self._repair_cluster()
        holds = [process.generations.hold for process in deployment.processes]
        world.fail(f"dead end: {deployment.name} still does not serve: {holds}")

    def _end_wait(self, process: Process) -> None:
        world = self._world
        hold = process.generations.hold
        assert hold is not None
        if hold.hint != "no action is needed":
            world.record(f"the operator reads: {hold.reason}")
            self._follow(process, hold)

        def has_ended() -> bool:
            current = process.machine.process
            return current is not None and current.generations.hold != hold

        # A node that has restarted first reports that it is looking for its cluster.
        world.run_for(_EFFECT_S)
        if not world.run_until(has_ended, _AUTOMATIC_S):
            world.fail(f"dead end: following the hint did not end this wait: {hold}")

    def _follow(self, process: Process, hold: Hold) -> None:
        world = self._world
        deployment = self._deployment
        is_copy = deployment is not world.production
        steps: list[tuple[str, bool, Callable[[], object]]] = [
            (OUTAGE_HINT, True, world.repair_buckets),
            ("give it its own destination", is_copy, self._use_new_destination),
            ("use another destination", is_copy, self._use_new_destination),
            ("start them", not any(m.is_gone for m in deployment.machines), self._restart_all),
            ("the next step is shown within 90 s", True, lambda: world.run_for(90.0)),
            ("start its other members", True, self._restore_quorum),
            ("newest key file", True, self._restart_all),
            (f"delete claims/{SIGN} at", True, lambda: self._delete_signs(hold.hint)),
            ("run heroctl status there", True, lambda: self._ask_restorer(process, hold)),
            ("heroctl status shows their state", True, lambda: None),  # It must end by itself.
        ]
        for words, is_possible, step in steps:
            if is_possible and words in hold.hint:
                world.stats[f"hints followed: {words.partition('/')[0]}"] += 1
                step()
                return
        if not (command := _FORCE.search(hold.hint)):
            world.fail(f"dead end: the operator cannot follow this hint: {hold}")
        world.stats["hints followed: --force-bootstrap"] += 1
        try:
            self._force_bootstrap(process, allows_older=bool(command[1]))
        except RecoveryError:
            if "cannot be restored completely" in hold.reason:
                world.fail(f"dead end: the printed command was refused: {hold}")
            self._force_bootstrap(process, allows_older=True)  # The refusal has this hint.

    def _ask_restorer(self, process: Process, hold: Hold) -> None:
        """Read the status of the peer that is named, if it has not restored after a while."""
        if self._world.run_until(lambda: process.generations.hold != hold, _AUTOMATIC_S):
            return
        for peer in self._deployment.processes:
            if f"peer {peer.machine.name} " in hold.reason and peer.generations.hold is not None:
                self._follow(peer, peer.generations.hold)

    def _restore_quorum(self) -> None:
        """Start all machines, and keep the state of a survivor if that brings no quorum."""
        world = self._world
        self._restart_all()
        survivors = [each for each in self._deployment.processes if not each.is_empty]
        if survivors and not any(map(world.has_quorum, survivors)):
            world.repair_buckets()
            world.stats["lost quorums"] += 1
            self._restore_and_resume(survivors[0], world.describe_state(survivors[0].cluster))

    def _restart_all(self) -> None:
        """Start every machine with the newest key file."""
        world = self._world
        for machine in self._deployment.machines:
            if machine.keys != world.kit:
                machine.keys = list(world.kit)
                machine.process = None
        world.start_all(self._deployment)

    def _use_new_destination(self) -> None:
        self._deployment.buckets = [self._world.add_bucket()]
        for machine in self._deployment.machines:
            machine.process = None
        self._restart_all()

    def _delete_signs(self, hint: str) -> None:
        for bucket in self._deployment.buckets:
            if bucket.name in hint.rpartition(" at ")[2].split(", "):
                bucket.delete_sign()

    def _force_bootstrap(self, process: Process, *, allows_older: bool) -> None:
        try:
            state = process.select_latest(self._list_reachable_buckets())
        except WrongKey:  # The command's own error asks for the right key.
            self._restart_all()
            assert process.machine.process is not None
            process = process.machine.process
            state = process.select_latest(self._list_reachable_buckets())
        if state.is_damaged and not allows_older:
            raise RecoveryError("a change segment is damaged")
        self._restore_and_resume(process, state)

    def _list_reachable_buckets(self) -> list[Bucket]:
        return [bucket for bucket in self._deployment.readable_buckets if not bucket.is_down]

    def _restore_and_resume(self, process: Process, state: StoredState) -> None:
        world = self._world
        world.record(f"forced bootstrap of {process.machine.name}")
        for machine in self._deployment.machines:
            if machine is not process.machine and machine.disk.header is not None:
                world.wipe(machine)  # It leaves its generation, which `--generations` simulates.
        process.restore(state, self._list_reachable_buckets(), others_destroyed=False)
        world.step()
        self._resume(process)

    def _resume(self, process: Process) -> None:
        try:
            process.resume()
        except HeroctlError as error:
            self._world.fail(f"dead end: {_RESUME} was refused: {error}")

    def _repair_cluster(self) -> None:
        """Handle the problems of nodes that have data, as their status and the runbook say."""
        world = self._world
        deployment = self._deployment
        machines = [machine for machine in deployment.machines if not machine.is_gone]
        if any(machine.process is None or machine.process.is_empty for machine in machines):
            self._restart_all()
            return
        process = world.rng.choice(deployment.processes)
        if not world.has_quorum(process):
            world.repair_buckets()
            world.stats["lost quorums"] += 1
            self._restore_and_resume(process, world.describe_state(process.cluster))
        elif _RESUME in (process.generations.unconfirmed_warning or ""):
            world.stats["hints followed: resume"] += 1
            self._resume(process)
