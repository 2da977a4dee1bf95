"""Liveness checks: a simulated cluster must serve again soon after the faults stop."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from heroctl_core.raft.consensus.node import RaftNode

from .invariants import Violation

if TYPE_CHECKING:
    from .simulator import World

RECOVERY_DEADLINE_S: Final = 10.0  # Measured from the last fault.
IDLE_DEADLINE_S: Final = 40.0
_PROBE_INTERVAL_S: Final = 0.5  # The pause between two rounds of calls.


def run_until_recovered(world: World) -> None:
    """Run until the cluster serves through every member and every call has finished."""
    healed_at_s = world.now_s
    probed_at_s = 0.0
    world.clients.served.clear()
    while _list_members_not_serving(world) or not _has_converged(world):
        if world.now_s > healed_at_s + RECOVERY_DEADLINE_S:
            raise Violation(f"the healed cluster does not serve after {RECOVERY_DEADLINE_S:g} s")
        if world.now_s > probed_at_s + _PROBE_INTERVAL_S:
            probed_at_s = world.now_s
            world.clients.probe_nodes(_list_members_not_serving(world), world.now_s)
        world.step()
    world.stats["served after ms"] = round((world.now_s - healed_at_s) * 1000)
    while world.clients.open or world.operators.open or not _has_converged(world):
        if world.now_s > healed_at_s + IDLE_DEADLINE_S:  # Each call's own deadline is much earlier.
            raise Violation(f"the healed cluster is not quiet after {IDLE_DEADLINE_S:g} s")
        world.step()


def _list_running_members(world: World) -> list[RaftNode]:
    """Return the running members of the newest leader's configuration, if any."""
    leaders = [n for n in world.nodes if n.leading and n.core.noop_index is not None]
    if not leaders:
        return []
    members = max(leaders, key=lambda n: n.core.term).configuration.members
    return [n for n in world.nodes if n.member_id in members]


def _list_members_not_serving(world: World) -> list[RaftNode]:
    """Return the members that have not yet served both a read and a write."""
    served = world.clients.served
    return [n for n in _list_running_members(world) if served[n.member_id] != {True, False}]


def _has_converged(world: World) -> bool:
    """Check whether all members have stored and applied the same log."""
    members = _list_running_members(world)
    last = {node.log.entries[-1][1] for node in members}
    return len(last) == 1 and all(node.core.applied_index in last for node in members)
