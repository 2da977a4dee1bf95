"""Membership changes in a simulated cluster.

Machines are added, replaced after a disk loss, moved to another address and removed, and leadership
is transferred.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from heroctl_core.raft.members.membership import Candidate, Configuration

if TYPE_CHECKING:
    from .simulator import World

_REPLACEMENTS_MAX: Final = 2
_MACHINES_MAX: Final = 9  # Includes removed machines.


@dataclass(slots=True)
class MembershipChanges:
    """The membership changes of one simulation, and their probabilities."""

    world: World = field(repr=False)
    _wiped: int = 0
    _added: int = 0

    def list_probabilities(self) -> list[tuple[float, Callable[[], None]]]:
        """Return each change with its probability per 10 ms step."""
        return [
            (0.0015, self._join_new_host),
            (0.0007, self._replace_host),
            (0.0004, self._change_address),
            (0.0008, self._remove_member),
            (0.001, self._transfer_leadership),
        ]

    def _join_new_host(self) -> None:
        world = self.world
        removed = {m for node in world.nodes for m in node.configuration.removed}
        member_count = len(world.hosts.keys() - removed)
        if member_count < world.voters + 2 and len(world.hosts) < _MACHINES_MAX:
            self._add_empty_host(f"x{self._added}")
            self._added += 1
            world.stats["joins"] += 1

    def _replace_host(self) -> None:
        """Erase a machine's disk and bring it back as a new member with the same name.

        This only happens while every voter that any machine knows of still has its disk, because
        this simulation cannot recover from the permanent loss of a majority.
        """
        world = self.world
        configurations = [host.configuration for host in world.hosts.values()]
        voters = [configuration.voters for configuration in configurations if configuration.members]
        all_voters_intact = all(len(v) > 2 and v <= world.hosts.keys() for v in voters)
        if not all_voters_intact or self._wiped == _REPLACEMENTS_MAX:
            return
        host = world.rng.choice(list(world.hosts.values()))
        if not any(host.member_id in configuration.members for configuration in configurations):
            return
        if host.node is not None:
            world.crash(host)
        del world.hosts[host.member_id]
        self._wiped += 1
        self._add_empty_host(host.candidate.name)
        world.stats["replacements"] += 1

    def _add_empty_host(self, name: str) -> None:
        names = Candidate(name, f"{name}:1")
        self.world.add_host(self.world.new_id(), names, Configuration({}))

    def _change_address(self) -> None:
        """Change a machine's address. The others learn it when they next connect."""
        world = self.world
        host = world.rng.choice(list(world.hosts.values()))
        host.candidate = replace(
            host.candidate, address=f"{host.candidate.name}:{world.rng.randint(2, 9)}"
        )
        world.stats["other addresses"] += 1
        world.connect()

    def _remove_member(self) -> None:
        if nodes := [node for node in self.world.nodes if len(node.configuration.members) > 1]:
            self.world.operators.remove(self.world.rng.choice(nodes), self.world.now_s)

    def _transfer_leadership(self) -> None:
        if nodes := self.world.nodes:
            self.world.operators.transfer_leadership(self.world.rng.choice(nodes), self.world.now_s)
