"""The faults that can be injected into a cluster of real nodes.

Each fault is a value that says how to inject it, how to undo it, and how long it lasts.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from heroctl_core.errors import NotApplied, OutcomeUnknown, RecoveryError, Unreachable

from . import member_changes
from .faulty_cluster import CLIENTS, FaultyCluster
from .snapshot_absence import SnapshotAbsence
from .trust.cache_reader import SLOW_CALLBACKS_FILE
from .trust.token_check import REVOCATION_LIMIT_S
from .trust.watch_check import SILENCE_LIMIT_S

PAUSE_S: Final = 5.0
ABSENCE: Final = "absence"
_ABSENCE_S: Final = REVOCATION_LIMIT_S + 2.0  # The node misses a revocation by more than the limit.
_LONG_HANG_S: Final = SILENCE_LIMIT_S + 10.0  # A watch that stays exceeds the limit.
_SLOW_CALLBACKS_S: Final = 8.0  # Several bookmarks queue up behind the callbacks.


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that lasts `hold_s` seconds. `begin` injects it and `end` undoes it.

    With `keeps_serving`, it also lasts until every running node and every kind of caller is served.
    `has_installed_snapshot` is set if the fault should end with a Raft snapshot.
    """

    kind: str
    description: str
    hold_s: float
    begin: Callable[[], None]
    end: Callable[[], None]
    keeps_serving: bool = False
    has_installed_snapshot: Callable[[], bool] | None = None


@dataclass(frozen=True, slots=True)
class _FaultContext:
    """The inputs for building a fault. `leader` is a random node if there is no leader."""

    cluster: FaultyCluster
    rng: random.Random
    leader: str
    others: list[str] = field(default_factory=list)

    def choose_duration_s(self, least: float = 1.0, most: float = 4.0) -> float:
        return self.rng.uniform(least, most)

    def sample_nodes(self, count: int) -> list[str]:
        return sorted(self.rng.sample([self.leader, *self.others], count))

    def choose_removable(self) -> str:
        """Return a node to remove, often the leader. The small disk must stay in the cluster."""
        names = [*[self.leader] * (len(self.others) // 2), *self.others]
        if self.cluster.disk is not None:
            names = [name for name in names if name != self.cluster.small_disk_node.name]
        return self.rng.choice(names)

    @property
    def majority(self) -> int:
        """The number of nodes that form a majority."""
        return (len(self.others) + 1) // 2 + 1


def _build_kill(choice: _FaultContext, victims: list[str]) -> Fault:
    cluster = choice.cluster
    description = f"SIGKILL {' '.join(victims)}"

    def end() -> None:
        cluster.start(*victims)

    return Fault(
        "kill", description, choice.choose_duration_s(0.1, 3.0), lambda: cluster.kill(*victims), end
    )


def _build_pause(choice: _FaultContext, victim: str) -> Fault:
    cluster = choice.cluster
    return Fault(
        "pause",
        f"SIGSTOP {victim}",
        PAUSE_S,
        lambda: cluster.pause(victim),
        lambda: cluster.resume(victim),
    )


def _build_link_cut(
    choice: _FaultContext, kind: str, description: str, links: list[tuple[list[str], list[str]]]
) -> Fault:
    network = choice.cluster.network
    drops_in_flight = network.can_reset and choice.rng.random() < 0.5

    def begin() -> None:
        for sources, targets in links:
            network.cut(sources, targets)

    def end() -> None:
        if drops_in_flight:
            network.reset()
        network.heal()

    description += "; data in flight is lost" if drops_in_flight else ""
    return Fault(kind, description, choice.choose_duration_s(1.0, 5.0), begin, end)


def _build_partition(choice: _FaultContext, minority: list[str]) -> Fault:
    rest = [n for n in (choice.leader, *choice.others) if n not in minority]
    description = f"partition {' '.join(minority)} | {' '.join(rest)}"
    return _build_link_cut(choice, "partition", description, [(minority, rest), (rest, minority)])


def _build_one_way_partition(
    choice: _FaultContext, sources: list[str], targets: list[str]
) -> Fault:
    targets = [name for name in targets if name not in sources]
    description = f"one-way partition {' '.join(sources)} -/-> {' '.join(targets)}"
    return _build_link_cut(choice, "one-way", description, [(sources, targets)])


def _build_bridge_partition(choice: _FaultContext) -> Fault:
    """Build a fault in which two nodes cannot reach each other but reach all others."""
    a = [choice.leader]
    b = choice.rng.sample(choice.others, 1)
    description = f"no link between {a[0]} and {b[0]}"
    return _build_link_cut(choice, "bridge", description, [(a, b), (b, a)])


def _build_delay(choice: _FaultContext, nodes: list[str]) -> Fault:
    network = choice.cluster.network
    all_nodes = [choice.leader, *choice.others]
    delay_s = choice.rng.choice((0.01, 0.05, 0.2))

    def begin() -> None:
        network.add_delay(nodes, all_nodes, delay_s)
        network.add_delay(all_nodes, nodes, delay_s)

    description = f"{delay_s * 1000:.0f} ms of delay from and to {' '.join(nodes)}"
    return Fault("delay", description, choice.choose_duration_s(), begin, network.heal)


def _build_connection_reset(choice: _FaultContext) -> Fault:
    network = choice.cluster.network
    return Fault("reset", "all connections break", 0.2, network.reset, lambda: None)


def _build_clock_jump(choice: _FaultContext, victim: str) -> Fault:
    clocks = choice.cluster.clocks
    assert clocks is not None
    seconds = choice.rng.choice((-86400, -3600, -61, 61, 700, 3600, 86400))
    description = f"the clock of {victim} jumps by {seconds} s"

    def end() -> None:
        clocks.set(victim, 0.0)

    return Fault(
        "clock", description, choice.choose_duration_s(), lambda: clocks.set(victim, seconds), end
    )


def _build_disk_loss(choice: _FaultContext, victim: str) -> Fault:
    cluster = choice.cluster
    description = f"{victim} loses its disk"

    def end() -> None:
        cluster.start(victim)

    return Fault(
        "lost disk",
        description,
        choice.choose_duration_s(0.1, 2.0),
        lambda: cluster.lose_disk(victim),
        end,
    )


def _build_full_disk(choice: _FaultContext) -> Fault:
    cluster = choice.cluster
    assert cluster.disk is not None
    description = f"full disk of {cluster.small_disk_node.name}"
    return Fault(
        "full disk",
        description,
        choice.choose_duration_s(),
        cluster.write_until_full,
        cluster.disk.free,
    )


def _build_disk_hang(choice: _FaultContext, victim: str, *, is_long: bool = False) -> Fault:
    cluster = choice.cluster
    hold_s = _LONG_HANG_S if is_long else choice.choose_duration_s(2.0, 8.0)
    role = "leader" if victim == choice.leader else "follower"
    return Fault(
        "hanging disk",
        f"the disk of {role} {victim} hangs for {hold_s:.0f} s",
        hold_s,
        lambda: cluster.hang_disk(victim),
        lambda: cluster.release_disk(victim),
    )


def _build_slow_callbacks(choice: _FaultContext) -> Fault:
    marker = choice.cluster.ages_directory / SLOW_CALLBACKS_FILE
    description = "on_change callbacks are slow"
    return Fault("slow callbacks", description, _SLOW_CALLBACKS_S, marker.touch, marker.unlink)


def _build_snapshot_absence(choice: _FaultContext, *, is_killed: bool) -> Fault:
    """Build a fault in which a follower misses so much that it returns through a Raft snapshot."""
    cluster = choice.cluster
    absent = choice.rng.choice(choice.others)
    absence = SnapshotAbsence(cluster, absent, choice.leader)

    def begin() -> None:
        if is_killed:
            cluster.kill(absent)
        else:
            cluster.network.cut([absent], cluster.nodes)
            cluster.network.cut(cluster.nodes, [absent])
            cluster.network.reset()  # Entries that are in flight would not count as missed.
        absence.write_backlog()

    def end() -> None:
        if is_killed:
            cluster.start(absent)
        else:
            cluster.network.heal()

    return Fault(
        ABSENCE,
        f"{absent} is {'down' if is_killed else 'cut off'} during large writes",
        _ABSENCE_S,
        begin,
        end,
        has_installed_snapshot=absence.has_installed_snapshot,
    )


def _build_client_cut(choice: _FaultContext, *, cuts_responses: bool) -> Fault:
    """Build a fault that holds back the requests or responses of most or all nodes."""
    network = choice.cluster.api_network
    nodes = choice.sample_nodes(choice.rng.randint(choice.majority, len(choice.others) + 1))
    drops_in_flight = choice.rng.random() < 0.5

    def begin() -> None:
        if cuts_responses:
            network.cut(nodes, [CLIENTS])
        else:
            network.cut([CLIENTS], nodes)

    def end() -> None:
        if drops_in_flight:
            network.reset()
        network.heal()

    traffic = "responses from" if cuts_responses else "requests to"
    description = f"{traffic} {' '.join(nodes)} are {'lost' if drops_in_flight else 'late'}"
    return Fault("client link", description, choice.choose_duration_s(1.0, 5.0), begin, end)


def _build_leader_transfer(choice: _FaultContext) -> Fault:
    target = choice.rng.choice(choice.others)

    def begin() -> None:
        # Another fault may prevent the transfer, or the last one may not be over yet.
        errors = (NotApplied, OutcomeUnknown, RecoveryError, Unreachable)
        with choice.cluster.connect() as client, suppress(*errors):
            client.within(3.0).members.transfer_leader(target)

    return Fault("transfer", f"leadership moves to {target}", 1.0, begin, lambda: None)


def _build_member_addition(choice: _FaultContext, *, kills_leader: bool) -> Fault:
    """Build a fault that adds a member, and ends by removing another."""
    cluster = choice.cluster
    removed = choice.choose_removable()

    def begin() -> None:
        name = cluster.start_spare()
        if kills_leader:
            member_changes.wait_until_member(cluster, name)
            cluster.kill(choice.leader)
        member_changes.wait_until_voter(cluster, name)

    def end() -> None:
        cluster.start(choice.leader)
        member_changes.remove_member(cluster, removed)

    crash = f" while {choice.leader} is killed" if kills_leader else ""
    description = f"a member joins{crash}, then {removed} is removed"
    return Fault("add member", description, 1.0, begin, end, keeps_serving=True)


def _build_member_removal(choice: _FaultContext) -> Fault:
    """Build a fault that removes a member, and ends by adding another."""
    cluster = choice.cluster
    removed = choice.choose_removable()

    def begin() -> None:
        member_changes.remove_member(cluster, removed)

    def end() -> None:
        member_changes.add_member(cluster)

    description = f"{removed} is removed, then a member joins"
    return Fault("remove member", description, 1.0, begin, end, keeps_serving=True)


def _build_dead_member_replacement(choice: _FaultContext) -> Fault:
    """Build a fault in which a new member leads while the one that it replaces still has a vote."""
    cluster = choice.cluster
    dead = choice.choose_removable()

    def begin() -> None:
        cluster.kill(dead)
        member_changes.transfer_leadership(cluster, member_changes.add_member(cluster))

    def end() -> None:
        member_changes.remove_member(cluster, dead)

    description = f"{dead} dies, its replacement leads, then {dead} is removed"
    return Fault("replace member", description, 1.0, begin, end, keeps_serving=True)


def _build_replacement_during_outage(choice: _FaultContext) -> Fault:
    """Build a fault after which a node returns to a leader that it has never met."""
    cluster = choice.cluster
    replaced = choice.choose_removable()
    absent = choice.rng.choice([name for name in cluster.nodes if name != replaced])

    def begin() -> None:
        cluster.kill(absent)
        added = member_changes.add_member(cluster)
        member_changes.remove_member(cluster, replaced)
        member_changes.transfer_leadership(cluster, added)

    def end() -> None:
        cluster.start(absent)

    description = f"{replaced} is replaced by a new leader while {absent} is down"
    return Fault("replace member", description, 1.0, begin, end, keeps_serving=True)


KINDS: Final[dict[str, Callable[[_FaultContext], Fault]]] = {
    "kill leader": lambda c: _build_kill(c, [c.leader]),
    "kill one": lambda c: _build_kill(c, c.sample_nodes(1)),
    "kill most": lambda c: _build_kill(c, c.sample_nodes(c.majority)),
    "kill all": lambda c: _build_kill(c, [c.leader, *c.others]),
    "pause leader": lambda c: _build_pause(c, c.leader),
    "pause one": lambda c: _build_pause(c, c.sample_nodes(1)[0]),
    "isolate leader": lambda c: _build_partition(c, [c.leader]),
    "partition": lambda c: _build_partition(c, c.sample_nodes(len(c.others) // 2)),
    "leader unheard": lambda c: _build_one_way_partition(c, [c.leader], c.others),
    "leader deaf": lambda c: _build_one_way_partition(c, c.others, [c.leader]),
    "one-way": lambda c: _build_one_way_partition(c, c.sample_nodes(1), c.others),
    "bridge": _build_bridge_partition,
    "slow leader": lambda c: _build_delay(c, [c.leader]),
    "slow network": lambda c: _build_delay(c, [c.leader, *c.others]),
    "reset": _build_connection_reset,
    "lost disk": lambda c: _build_disk_loss(c, c.sample_nodes(1)[0]),
    "requests cut": lambda c: _build_client_cut(c, cuts_responses=False),
    "responses cut": lambda c: _build_client_cut(c, cuts_responses=True),
    "transfer": _build_leader_transfer,
    "slow callbacks": _build_slow_callbacks,
}
# These faults need a spare machine. Each ends with as many members as it began with.
MEMBER_KINDS: Final[dict[str, Callable[[_FaultContext], Fault]]] = {
    "add member": lambda c: _build_member_addition(c, kills_leader=False),
    "add member, kill leader": lambda c: _build_member_addition(c, kills_leader=True),
    "remove member": _build_member_removal,
    "replace dead member": _build_dead_member_replacement,
    "replace member while one is down": _build_replacement_during_outage,
}
CLOCK_KINDS: Final[dict[str, Callable[[_FaultContext], Fault]]] = {
    "clock of leader": lambda c: _build_clock_jump(c, c.leader),
    "clock of one": lambda c: _build_clock_jump(c, c.sample_nodes(1)[0]),
}
_LONG_HANG_KINDS: Final[dict[str, Callable[[_FaultContext], Fault]]] = {
    "long hang of leader": lambda c: _build_disk_hang(c, c.leader, is_long=True),
    "long hang of follower": lambda c: _build_disk_hang(c, c.rng.choice(c.others), is_long=True),
}
HANG_KINDS: Final[dict[str, Callable[[_FaultContext], Fault]]] = {
    "hang of leader": lambda c: _build_disk_hang(c, c.leader),
    "hang of follower": lambda c: _build_disk_hang(c, c.rng.choice(c.others)),
    **_LONG_HANG_KINDS,
}
ABSENCE_KINDS: Final[dict[str, Callable[[_FaultContext], Fault]]] = {
    "snapshot after kill": lambda c: _build_snapshot_absence(c, is_killed=True),
    "snapshot after partition": lambda c: _build_snapshot_absence(c, is_killed=False),
}
DISK_KINDS: Final[dict[str, Callable[[_FaultContext], Fault]]] = {"full disk": _build_full_disk}
# These faults need all other nodes to be healthy: a disk fills with what its node receives, a lost
# disk is rebuilt from the other nodes, and a membership change or a backlog needs a majority.
# A long hang would prolong the other fault, and might leave the watches no node to move to.
EXCLUSIVE_KINDS: Final = {
    "full disk",
    "lost disk",
    *MEMBER_KINDS,
    *ABSENCE_KINDS,
    *_LONG_HANG_KINDS,
}
ALL_KINDS: Final = KINDS | MEMBER_KINDS | CLOCK_KINDS | DISK_KINDS | HANG_KINDS | ABSENCE_KINDS


def build_fault(kind: str, cluster: FaultyCluster, rng: random.Random) -> Fault:
    """Build a fault of the given kind for the current state of the cluster."""
    names = list(cluster.nodes)
    leader = cluster.leader() or rng.choice(names)
    choice = _FaultContext(cluster, rng, leader, [name for name in names if name != leader])
    return ALL_KINDS[kind](choice)
