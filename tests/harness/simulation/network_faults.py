"""Network faults of a simulated cluster.

These are detected and undetected cuts in one or both directions, reconnections, stalls, silently
dead connections, limited bandwidth, and changes of the network conditions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import permutations
from typing import TYPE_CHECKING

from heroctl_core.raft.network.silence import compute_silence_timeout_s

from .network import FAULTY_CONDITIONS, SlowLink

if TYPE_CHECKING:
    from .simulator import World


@dataclass(slots=True)
class NetworkFaults:
    """The network faults of one simulation."""

    world: World = field(repr=False)

    def list_probabilities(self) -> list[tuple[float, Callable[[], None]]]:
        """Return each fault with its probability per 10 ms step."""
        return [
            (0.003, self._isolate_random_host),
            (0.002, self._isolate_leader),
            (0.001, self._cut_one_way),
            (0.001, self._split_in_half),
            (0.002, self._detect_cuts),
            (0.012, self.heal),
            (0.003, self._reconnect),
            (0.001, self._stall_connection),
            (0.001, self._change_conditions),
            (0.0003, self._kill_connections),
            (0.0006, self._limit_bandwidth),
        ]

    def _isolate_random_host(self) -> None:
        self._isolate_host(self.world.rng.choice(list(self.world.hosts)))

    def _isolate_leader(self) -> None:
        if leader := self.world.leader():
            self._isolate_host(leader.member_id)

    def _isolate_host(self, isolated: str) -> None:
        direction = self.world.rng.choice(("both", "both", "into", "out"))
        others = [member_id for member_id in self.world.hosts if member_id != isolated]
        links = [(isolated, other) for other in others if direction in ("both", "out")]
        links += [(other, isolated) for other in others if direction in ("both", "into")]
        self._cut_links(links, f"partitions {direction}")

    def _cut_one_way(self) -> None:
        if len(self.world.hosts) > 1:
            source, target = self.world.rng.sample(list(self.world.hosts), 2)
            self._cut_links([(source, target)], "partitions one way")

    def _split_in_half(self) -> None:
        members = list(self.world.hosts)
        self.world.rng.shuffle(members)
        left = members[: len(members) // 2]
        right = members[len(members) // 2 :]
        self._cut_links([way for a in left for b in right for way in ((a, b), (b, a))], "splits")

    def _cut_links(self, links: Iterable[tuple[str, str]], counter: str) -> None:
        noticed = self.world.rng.random() < 0.6
        self.world.stats[counter] += 1
        self.world.stats["cuts that nobody noticed at once"] += not noticed
        self.world.network.cut_off(links, noticed=noticed)
        self.world.connect()

    def _detect_cuts(self) -> None:
        """Let both ends of every cut connection detect the cut."""
        self.world.network.unnoticed.clear()
        self.world.connect()

    def _reconnect(self) -> None:
        """Break a random connection and establish it again."""
        world = self.world
        if len(world.hosts) < 2:
            return
        source, target = world.rng.sample(list(world.hosts.values()), 2)
        if source.node is None or target.member_id not in source.node.connected:
            return
        source.node.set_connected(target.member_id, connected=False)
        if target.node is not None:
            target.node.on_peer_disconnected(source.member_id)
        world.network.reconnect(source.member_id, target.member_id)
        source.node.set_connected(target.member_id, connected=True)
        world.stats["reconnections"] += 1

    def _stall_connection(self) -> None:
        """Hold back a connection's frames, so that those of a new connection can overtake them."""
        world = self.world
        if len(world.hosts) > 1:
            source, target = world.rng.sample(list(world.hosts), 2)
            world.network.stall(source, target, world.now_s + world.rng.uniform(0.5, 5.0))
            world.stats["stalled connections"] += 1

    def _kill_connections(self) -> None:
        """Make some or all open connections lose their frames, as a firewall restart does."""
        world = self.world
        share = world.rng.choice((0.2, 0.2, 1.0))
        until_s = world.now_s + compute_silence_timeout_s(1.0)
        for link in permutations(world.hosts, 2):
            if world.rng.random() < share:
                world.network.dead_until_s.setdefault(link, until_s)
                world.stats["dead connections"] += 1

    def replace_dead_connections(self) -> None:
        """Replace the dead connections that have timed out. The target sees no disconnection."""
        world = self.world
        for (source, target), until_s in list(world.network.dead_until_s.items()):
            if until_s <= world.now_s:
                world.network.reconnect(source, target)
                node = world.hosts[source].node if source in world.hosts else None
                if node is not None and target in node.connected:
                    node.set_connected(target, connected=False)
                    node.set_connected(target, connected=True)

    def _limit_bandwidth(self) -> None:
        """Slow down the links from or to the leader for a few seconds."""
        world = self.world
        rng = self.world.rng
        if leader := world.leader():
            limit = SlowLink(world.now_s + rng.uniform(1.0, 5.0), rng.choice((0.1, 1.5, 4.5)))
            is_uplink = rng.random() < 0.7
            for other in world.hosts:
                link = (leader.member_id, other) if is_uplink else (other, leader.member_id)
                world.network.slow_links[link] = limit

    def _change_conditions(self) -> None:
        self.world.network.conditions = self.world.rng.choice(FAULTY_CONDITIONS)

    def heal(self) -> None:
        self.world.network.heal()
        self.world.connect()
