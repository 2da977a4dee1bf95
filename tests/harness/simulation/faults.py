"""The faults and repairs of a simulated cluster, as a table of probabilities.

This module covers crashes that lose unsynced data (between iterations and around each step of one),
slow, stalled, full and failing disks, clock jumps and drift, and Raft snapshots, which cause
snapshot installations. Network faults are in tests/harness/simulation/network_faults.py, and
membership changes are in tests/harness/simulation/membership.py.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from heroctl_core import limits
from heroctl_core.raft.consensus.node import RaftNode

from ..injectors.crash_disk import PowerCut
from .membership import MembershipChanges
from .network_faults import NetworkFaults

if TYPE_CHECKING:
    from .host import Host
    from .simulator import World

_CUT_AT_DISK = 0.002  # The probability of a power cut at each disk operation.
_CUT_AT_SEND = 0.0002
_FAILS_AT_SYNC = 0.0001


@dataclass(slots=True)
class Faults:
    """The fault injector of one simulation. All probabilities are per 10 ms step."""

    world: World = field(repr=False)
    in_iteration: bool = False  # A node is doing work that a power cut may interrupt.
    network: NetworkFaults = field(init=False)
    membership: MembershipChanges = field(init=False)
    _table: list[tuple[float, Callable[[], None]]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.network, self.membership = NetworkFaults(self.world), MembershipChanges(self.world)
        self._table = [
            (0.004, self._crash_random_host),
            (0.001, self._crash_leader),
            (0.001, self._stop_host_cleanly),
            (0.025, self._boot_random_host),
            (0.006, self._start_dump),
            (0.002, self._step_clock),
            (0.003, self._slow_down_disk),
            (0.004, self._restore_disk_speed),
            (0.0005, self._stall_host),
            (0.0005, self._fill_disk),
            (0.003, self._free_disk_space),
            (0.0005, self._change_clock_rate),
            *self.network.list_probabilities(),
            *self.membership.list_probabilities(),
        ]

    def maybe_inject_fault(self) -> None:
        """Inject at most one fault or repair, chosen by the probabilities in the table."""
        chance = self.world.rng.random()
        for share, fault in self._table:
            if chance < share:
                fault()
                return
            chance -= share

    def repair_all(self) -> None:
        """Repair the network and the disks, and start all stopped hosts."""
        world = self.world
        self.network.heal()
        self._restore_disk_speed()
        self._free_disk_space()
        for host in world.hosts.values():
            if host.node is None:
                world.boot(host)

    # -- During an iteration

    def on_disk_operation(self, host: Host, operation: str) -> None:
        """Count a disk operation, and possibly delay it, fail it or cut the power."""
        world = self.world
        if operation in ("installed", "compacted", "truncate"):
            world.stats[operation] += 1
        if operation == "sync_data" and host.slow_s:
            host.clock.lag_s += world.rng.uniform(0, host.slow_s)
        self._maybe_cut_power(_CUT_AT_DISK)
        if host.dumps.full and operation in ("write", "create"):
            raise OSError(errno.ENOSPC, "no space left on device")
        if (
            operation == "sync_data"
            and not world.faults_stopped
            and world.rng.random() < _FAILS_AT_SYNC
        ):
            raise OSError(errno.EIO, "input/output error")

    def before_send(self) -> None:
        """Possibly cut the power just before a node sends a frame."""
        if self.in_iteration:
            self._maybe_cut_power(_CUT_AT_SEND)

    def _maybe_cut_power(self, chance: float) -> None:
        if not self.world.faults_stopped and self.world.rng.random() < chance:
            self.world.stats["crashes inside a turn"] += 1
            raise PowerCut

    # -- Between iterations

    def _list_running_hosts(self) -> list[Host]:
        return [host for host in self.world.hosts.values() if host.node is not None]

    def _crash_random_host(self) -> None:
        up = self._list_running_hosts()
        if up and len(self.world.hosts) - len(up) < len(self.world.hosts) // 2 + 1:
            self.world.crash(self.world.rng.choice(up))

    def _crash_leader(self) -> None:
        if leader := self.world.leader():
            self.world.crash(leader)

    def _stop_host_cleanly(self) -> None:
        """Stop a random node cleanly, as for an upgrade."""
        if up := self._list_running_hosts():
            host = self.world.rng.choice(up)
            self.world.run_action(host, lambda node: node.log.sync_commit())
            if host.node is not None:
                self.world.crash(host)

    def _boot_random_host(self) -> None:
        if down := [host for host in self.world.hosts.values() if host.node is None]:
            self.world.boot(self.world.rng.choice(down))

    def _start_dump(self) -> None:
        if up := self._list_running_hosts():
            self.world.run_action(self.world.rng.choice(up), RaftNode.begin_dump)

    def _step_clock(self) -> None:
        """Make a random host's wall clock jump.

        The jump is usually below REQUEST_AGE_MS, because a larger one expires the requests of all
        other nodes.
        """
        rng = self.world.rng
        max_skew_ms = rng.choices((250_000, 2 * limits.REQUEST_AGE_MS), (50, 1))[0]
        host = rng.choice(list(self.world.hosts.values()))
        host.clock.skew_ms = rng.randint(-max_skew_ms, max_skew_ms)

    def _slow_down_disk(self) -> None:
        rng = self.world.rng
        rng.choice(list(self.world.hosts.values())).slow_s = rng.choice((0.02, 0.1, 0.4))

    def _restore_disk_speed(self) -> None:
        for host in self.world.hosts.values():
            host.slow_s = 0.0

    def _change_clock_rate(self) -> None:
        host = self.world.rng.choice(list(self.world.hosts.values()))
        host.clock.change_rate(self.world.rng.uniform(0.9, 1.1))
        self.world.stats["clocks at another rate"] += 1

    def _fill_disk(self) -> None:
        self.world.rng.choice(list(self.world.hosts.values())).dumps.full = True

    def _free_disk_space(self) -> None:
        for host in self.world.hosts.values():
            host.dumps.full = False

    def _stall_host(self) -> None:
        """Stall a random host, like a sync that takes longer than an election."""
        if up := self._list_running_hosts():
            host = self.world.rng.choice(up)
            host.clock.lag_s += self.world.rng.uniform(0.5, 3.0)
            host.clock.end_iteration()
            self.world.stats["stalls"] += 1
