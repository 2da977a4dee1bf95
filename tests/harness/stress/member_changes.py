"""Change the members of a running cluster as an operator would, repeating what a failover broke."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from heroctl_core import Member, NotFound

from .faulty_cluster import FaultyCluster

_CHANGE_TIMEOUT_S: Final = 60.0  # A new member must start, and receive the whole state.


def add_member(cluster: FaultyCluster) -> str:
    """Start a spare machine, wait until it votes, and return its name."""
    name = cluster.start_spare()
    wait_until_voter(cluster, name)
    return name


def wait_until_member(cluster: FaultyCluster, name: str) -> None:
    """Wait until a node has joined, at least as a learner."""
    cluster.wait(
        lambda: _find_member(cluster, name), f"{name} is a member", timeout_s=_CHANGE_TIMEOUT_S
    )


def wait_until_voter(cluster: FaultyCluster, name: str) -> None:
    """Wait until a node has been promoted."""

    def is_voter() -> bool:
        member = _find_member(cluster, name)
        return member is not None and member.voter

    cluster.wait(is_voter, f"{name} is a voter", timeout_s=_CHANGE_TIMEOUT_S)


def remove_member(cluster: FaultyCluster, name: str) -> None:
    """Remove a member, whether it runs or not, and make its machine a spare."""

    def remove() -> bool:
        with cluster.connect() as client, suppress(NotFound):  # An earlier attempt removed it.
            client.members.remove(name)
        return _find_member(cluster, name) is None

    cluster.set_nodes([other for other in cluster.nodes if other != name])
    cluster.wait(remove, f"{name} is removed", timeout_s=_CHANGE_TIMEOUT_S)
    cluster.retire(name)


def transfer_leadership(cluster: FaultyCluster, name: str) -> None:
    """Make a voter the leader."""

    def transfer() -> bool:
        with cluster.connect() as client:
            return client.members.transfer_leader(name).name == name

    cluster.wait(transfer, f"{name} leads", timeout_s=_CHANGE_TIMEOUT_S)


def _find_member(cluster: FaultyCluster, name: str) -> Member | None:
    with cluster.connect() as client:
        return next((member for member in client.members.list() if member.name == name), None)
