"""Recognize standalone nodes that were given each other as peers. This module is pure.

Each of them is a cluster with its own data, and clusters cannot be merged. If they kept running,
every one would grant the same lock and run the same task, although they are configured as one.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ...base.formatting import shell_quote
from ...errors import NodeFault
from ..datadir.header import Header
from ..members.membership import Configuration
from ..network.handshake import Hello
from .neighbours import RaftSettings
from .rules import RuleInputs

MARKER: Final = "separate"  # The node has stopped because of such a peer, and not voted since.
RECHECK_S: Final = 15.0  # `connect` restarts a node several times within this time.


def was_always_alone(header: Header, current: Configuration, settings: RaftSettings) -> bool:
    """Check whether a program founded this cluster without peers, and no node has ever joined it.

    A restored node is also alone at first. It must keep running, because it has the data that the
    operator chose, whatever cluster its peers have formed meanwhile.
    """
    founders = list(header.members.members.values())
    if header.origin != "bootstrap" or len(founders) != 1:
        return False
    was_standalone = not founders[0].address or settings.is_from_arguments
    return was_standalone and len(current.members) == 1 and not current.removed


def is_separate_peer(
    local: Hello, remote: Hello, dialed_address: str | None, settings: RaftSettings
) -> bool:
    """Check whether `remote` is a configured peer with another cluster, or a copy of this node."""
    if (dialed_address or remote.address) not in settings.peers.values():
        return False
    if remote.member_id == local.member_id:
        return remote.boot_nonce != local.boot_nonce
    return bool(remote.cluster_id) and remote.cluster_id != local.cluster_id


def must_wait_for_peers(situation: RuleInputs, settings: RaftSettings) -> bool:
    """Check whether a node that has stopped because of a peer must not serve yet after a restart.

    That peer has stopped too, and is about to be restarted. If each served until it met the other
    again, they would take turns, often enough for both to keep renewing the same lock.
    """
    met = {observation.hello.address for observation in situation.observations}
    return situation.since_queried_s < RECHECK_S and not met.issuperset(settings.peers.values())


def build_separate_cluster_error(data_dir: Path, peer: Hello) -> NodeFault:
    """Return the error with which a formerly standalone node stops after it has met `peer`."""
    return NodeFault(
        f"{data_dir} belongs to a standalone node, and its peer at {peer.address} is a separate "
        "cluster: the two data directories hold different data, which cannot be merged",
        hint="stop the program on every machine, and save each directory there: heroctl snapshot "
        f"save FILE --data-dir {shell_quote(data_dir)}; then keep one directory, move the others "
        "aside, and start again. Without peers, each directory still opens",
    )
