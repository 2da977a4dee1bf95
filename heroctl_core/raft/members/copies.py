"""Tell a member that has moved from a copy of a running member's data directory.

Peers refuse both processes of one member id, because choosing one could create two quorums. A copy
must therefore stop before it contacts them, or it would take its original's vote away.

A member that starts at a new address first probes its recorded one. A copy that cannot reach its
original starts, and disrupts the original.
"""

from __future__ import annotations

from pathlib import Path

from ...errors import ConfigError, WrongKey
from ..network.credentials import PeerCredentials
from ..network.handshake import Hello
from ..network.probe import ProbeIdentity, probe_addresses
from .membership import Configuration


def check_original_is_stopped(
    data_dir: Path, local: Hello, configuration: Configuration, trust: PeerCredentials
) -> None:
    """Raise ConfigError if this member has a new address, and also runs at its recorded one.

    Only an authenticated response counts, because the machine that a member has left may be gone.
    """
    spec = configuration.members.get(local.member_id)
    if spec is None or not local.address or spec.address in ("", local.address):
        return
    # The cluster may have changed its key since the directory was copied.
    for key_id, credentials in {local.key_id: trust, **trust.alternatives}.items():
        remote = _fetch_hello(spec.address, local, key_id, credentials)
        if remote and (remote.member_id, remote.lineage) == (local.member_id, local.lineage):
            raise ConfigError(
                f"{data_dir} is a copy of the data directory of member {remote.name}, which is "
                f"running at {spec.address}",
                hint="to add or replace a member, start with an empty data directory; to move "
                f"{remote.name}, stop it first, and then copy its directory again",
            )


def _fetch_hello(address: str, local: Hello, key_id: str, trust: PeerCredentials) -> Hello | None:
    """Return the hello of the node at `address`, or None if none responds to this key."""
    identity = ProbeIdentity(local.cluster_name, local.name, {key_id: trust.key}, trust.credentials)
    try:
        results = probe_addresses([address], identity)
    except WrongKey:
        return None
    return next((result for _, result in results if isinstance(result, Hello)), None)
