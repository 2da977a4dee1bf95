"""Count the voters that a node can reach. This module is pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

from heroctl_core.base.deferred import dataclass

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import StatusJson


@dataclass(frozen=True, slots=True)
class Voters:
    """The names of a cluster's voters, and of those that the node cannot reach."""

    names: tuple[str, ...]
    missing: tuple[str, ...]

    @property
    def online(self) -> int:
        return len(self.names) - len(self.missing)

    @property
    def majority(self) -> int:
        return len(self.names) // 2 + 1

    @property
    def spare(self) -> int:
        """The reachable voters beyond a majority. It is negative without one."""
        return self.online - self.majority


def list_voters(status: StatusJson) -> Voters:
    """Return the voters as the node sees them."""
    voters = [member for member in status["members"] if member["voter"]]
    return Voters(
        tuple(member["name"] for member in voters),
        tuple(member["name"] for member in voters if not member["is_connected"]),
    )
